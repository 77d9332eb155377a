package chorale;

/** The cluster refused the request. The code and the message say why. */
public class RefusedException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public RefusedException(String code, String message) {
        super(code, message);
    }
}
