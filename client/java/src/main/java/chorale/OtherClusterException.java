package chorale;

/** The position or the client belongs to another cluster than the node, as after a restore. */
public final class OtherClusterException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public OtherClusterException(String code, String message) {
        super(code, message);
    }
}
