package chorale;

/**
 * A handler throws this if the message isn't to blame, as when a database is away. Such an attempt never makes a dead
 * letter, however long the outage lasts. The exception also counts as the cause of another one.
 */
public final class TemporaryException extends RuntimeException {
    private static final long serialVersionUID = 1;

    public TemporaryException(String message) {
        super(message);
    }

    public TemporaryException(Throwable cause) {
        super(cause);
    }

    public TemporaryException(String message, Throwable cause) {
        super(message, cause);
    }
}
