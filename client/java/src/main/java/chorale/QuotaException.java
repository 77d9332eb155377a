package chorale;

/** A quota was still exceeded when the client stopped waiting. Nothing was stored. */
public final class QuotaException extends ChoraleException {
    private static final long serialVersionUID = 1;

    public QuotaException(String code, String message) {
        super(code, message);
    }
}
