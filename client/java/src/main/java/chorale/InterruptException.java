package chorale;

/** The thread was interrupted while it waited. Its interrupt flag is set again. */
public final class InterruptException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public InterruptException(String message) {
        super("", message);
    }
}
