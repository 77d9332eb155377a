package chorale;

/** The credentials are wrong, have expired, or don't allow the call. */
public final class DeniedException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public DeniedException(String code, String message) {
        super(code, message);
    }
}
