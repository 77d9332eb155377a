package chorale;

/** Messages may or may not be stored. If they are, they come before all later ones of their publisher. */
public final class UncertainException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public UncertainException(String message) {
        super("", message);
    }

    public UncertainException(String code, String message) {
        super(code, message);
    }
}
