package chorale;

/** No node could do what was asked in time. Nothing was stored. */
public final class UnavailableException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public UnavailableException(String message) {
        super("", message);
    }

    public UnavailableException(String code, String message) {
        super(code, message);
    }
}
