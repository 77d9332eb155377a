package chorale;

/**
 * The base of all errors. When you get one, the client has already done the retries that could help. The constructors
 * are public, so that your tests can throw them.
 */
public class ChoraleException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private final String code;

    public ChoraleException(String code, String message) {
        super(message);
        this.code = code;
    }

    /** Returns the code from the HTTP API, such as {@code TOO_LARGE}. It is empty unless a node sent the error. */
    public String code() {
        return code;
    }

    /** Reports whether one message of a publish can have caused this refusal of the whole request. */
    boolean isAboutMessage() {
        return this instanceof InvalidException || code.equals("DENIED");
    }

    ChoraleException causedBy(Throwable cause) {
        initCause(cause);
        return this;
    }

    /** Returns the exception for an error of the HTTP API. Within a stream or a batch, the status is 2xx. */
    static ChoraleException from(int status, Json error) {
        String code = error.text("code");
        String message = error.text("message");
        return switch (code) {
            case "CONDITION_FAILED", "CHANGED", "TOO_OLD" ->
                new ConditionException(code, message, (int) error.number("index"), error.number("last_seq"));
            case "EXPIRED" -> new ExpiredException(Gap.from(error));
            case "FENCED" -> new FencedException(code, message);
            case "NUMBER_REUSED" -> new NumberReusedException(code, message);
            case "NUMBER_GAP", "PRODUCER_UNKNOWN" -> new ProducerException(code, message);
            case "OUTCOME_FORGOTTEN" -> new UncertainException(code, message);
            case "NO_GROUP" -> new NoGroupException(code, message);
            case "OTHER_CLUSTER" -> new OtherClusterException(code, message);
            case "BEYOND_END", "POSITION_LOST" -> new OutOfRangeException(code, message);
            case "INVALID", "TOO_COSTLY", "WHERE_FAILED" -> new InvalidException(code, message);
            case "QUOTA_EXCEEDED" -> new QuotaException(code, message);
            case "DENIED", "UNAUTHENTICATED", "TOKEN_EXPIRED", "CERTIFICATE_REVOKED" ->
                new DeniedException(code, message);
            default -> switch (status) {
                case 400, 413, 414, 431 -> new InvalidException(code, message);
                case 401, 403 -> new DeniedException(code, message);
                case 429 -> new QuotaException(code, message);
                default -> status >= 500 || error.flag("retry")
                        ? new UnavailableException(code, message)
                        : new RefusedException(code, message);
            };
        };
    }
}
