package chorale;

/** A name, filter, message or option is invalid or too large. A retry gives the same error. */
public final class InvalidException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public InvalidException(String message) {
        super("", message);
    }

    public InvalidException(String code, String message) {
        super(code, message);
    }
}
