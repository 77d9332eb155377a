package chorale;

/** A node's events are out of order or end early. The subscription's position stays valid. */
public final class ViolationException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public ViolationException(String message) {
        super("", message);
    }
}
