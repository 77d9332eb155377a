package chorale;

/** The consumer group doesn't exist, or was deleted. */
public final class NoGroupException extends RefusedException {
    private static final long serialVersionUID = 1;

    public NoGroupException(String code, String message) {
        super(code, message);
    }
}
