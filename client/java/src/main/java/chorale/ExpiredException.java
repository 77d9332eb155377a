package chorale;

/** Messages were removed before they could be delivered. A subscription's position stays before them. */
public final class ExpiredException extends ChoraleException {
    private static final long serialVersionUID = 1;

    private final Gap gap;

    public ExpiredException(Gap gap) {
        super("EXPIRED", "messages of %s after seq %d up to %d %s been removed: %s to continue without them".formatted(
                gap.filter(), gap.after(), gap.last(), gap.certain() ? "have" : "may have",
                gap.cause() == Gap.Cause.DELETED ? "leave out stopAtDeleted" : "set onExpired (allowGaps in load)"));
        this.gap = gap;
    }

    /** Returns which messages are missing. */
    public Gap gap() {
        return gap;
    }
}
