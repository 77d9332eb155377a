package chorale;

/**
 * The condition of a message has failed, so nothing of it or its atomic batch was stored. Read on, and decide again.
 *
 * <p>The code is {@code CONDITION_FAILED} for {@link Message#withExpectedLastSeq}. For {@link Message#withUnchanged},
 * it is {@code CHANGED}, or {@code TOO_OLD} if the cluster can no longer tell.
 */
public final class ConditionException extends RefusedException {
    private static final long serialVersionUID = 1;

    private final int index;
    private final long lastSeq;

    public ConditionException(String code, String message, int index, long lastSeq) {
        super(code, message);
        this.index = index;
        this.lastSeq = lastSeq;
    }

    /** Returns the index of the message in its atomic batch, or 0 for a single message. */
    public int index() {
        return index;
    }

    /** Returns the topic's last seq, or the seq of a message that matches the filters. It is 0 if there is none. */
    public long lastSeq() {
        return lastSeq;
    }
}
