package chorale;

/** The start is after the end of the stream, or the cluster has lost messages before it. */
public final class OutOfRangeException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public OutOfRangeException(String code, String message) {
        super(code, message);
    }
}
