package chorale;

/** The client, publisher or consumer can't be used any more. */
public final class ClosedException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public ClosedException(String message) {
        super("", message);
    }
}
