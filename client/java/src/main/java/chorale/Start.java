package chorale;

import java.time.Instant;
import java.util.Objects;

/** Where a subscription or a new group begins. */
public final class Start {
    final String parameter;
    final Object value;

    private Start(String parameter, Object value) {
        this.parameter = parameter;
        this.value = Objects.requireNonNull(value);
    }

    /** Begins with the oldest message that is still stored. */
    public static Start first() {
        return new Start("from", "first");
    }

    /** Delivers only new messages. */
    public static Start tip() {
        return new Start("from", "tip");
    }

    /** Begins with the last message of each topic. */
    public static Start latest() {
        return new Start("from", "latest");
    }

    /** Begins with this many of the newest messages, at most 1,000,000. */
    public static Start last(int count) {
        return new Start("last", count);
    }

    /** Begins after a seq. Unlike a position, a seq can't reveal that the cluster was restored. */
    public static Start afterSeq(long seq) {
        return new Start("after", seq);
    }

    /** Begins with the first message that was stored at or after a time. */
    public static Start fromTime(Instant time) {
        return new Start("from", time);
    }

    /** Continues at a {@link Subscription#position}. Repeat the filters and the {@code where} of that subscription. */
    public static Start resume(String position) {
        return new Start("position", position);
    }
}
