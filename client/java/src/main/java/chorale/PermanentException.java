package chorale;

/**
 * A handler throws this if no retry can help, as with an invalid payload. If the consumer has a dead-letter topic, the
 * message becomes a dead letter at once. The exception also counts as the cause of another one.
 */
public final class PermanentException extends RuntimeException {
    private static final long serialVersionUID = 1;

    public PermanentException(String message) {
        super(message);
    }

    public PermanentException(Throwable cause) {
        super(cause);
    }

    public PermanentException(String message, Throwable cause) {
        super(message, cause);
    }
}
