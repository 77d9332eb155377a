package chorale;

import java.time.Instant;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Consumer;

/** What a subscription delivers. Each method changes and returns this object. A subscription copies it. */
public final class SubscribeOptions {
    final Map<String, Object> parameters = new LinkedHashMap<>(); // those that every connection repeats
    Start start = Start.first();
    Object until;
    boolean reportLive;
    Consumer<Gap> onExpired = gap -> {};
    Consumer<String> onWarning; // can be null

    /** Takes filters such as {@code app/orders/7} or {@code app/**}. A star stands for one level, and two for any. */
    public SubscribeOptions(String... filters) {
        parameters.put("filter", List.of(filters));
    }

    /** Sets where to begin. The default is {@link Start#first}. */
    public SubscribeOptions start(Start start) {
        this.start = start;
        return this;
    }

    /** Ends after all messages that the cluster acknowledged before the subscription began. */
    public SubscribeOptions untilTip() {
        until = "tip";
        return this;
    }

    /** Ends at this seq, inclusive. With {@link Start#latest}, you get the state at that moment. */
    public SubscribeOptions until(long seq) {
        until = seq;
        return this;
    }

    /** Ends at this time, inclusive. To get the remaining messages exactly once, start one microsecond later. */
    public SubscribeOptions until(Instant time) {
        until = time;
        return this;
    }

    /** Delivers only messages for which a condition in CEL is true, such as {@code json.total > 100}. Experimental. */
    public SubscribeOptions where(String condition) {
        return set("where", condition);
    }

    /**
     * Says what to do with a message that {@link #where} can't judge, because a value has the wrong type or the payload
     * isn't JSON: {@code "skip"} leaves it out, and {@code "match"} delivers it. With {@code "fail"}, the default, the
     * subscription ends before it with an {@link InvalidException}. Experimental.
     */
    public SubscribeOptions whereErrors(String action) {
        return set("where_errors", action);
    }

    /**
     * Passes the node's warning to a function, if {@link #where} has failed for every message, as it does with a
     * misspelled field. The reading thread calls it. Without it, the logger {@code chorale} warns. Experimental.
     */
    public SubscribeOptions onWarning(Consumer<String> function) {
        onWarning = Objects.requireNonNull(function);
        return this;
    }

    /**
     * Accepts gaps, instead of throwing {@link ExpiredException}. The reading thread passes each to the function, in
     * order with the messages, even if you iterate over only those.
     */
    public SubscribeOptions onExpired(Consumer<Gap> function) {
        onExpired = Objects.requireNonNull(function);
        return set("allow_gaps", true);
    }

    /** Throws {@link ExpiredException} if a deletion may have removed messages before their delivery. */
    public SubscribeOptions stopAtDeleted() {
        return set("stop_at_deleted", true);
    }

    /** Asks for one event {@link Live} when the subscription has caught up. */
    public SubscribeOptions reportLive() {
        reportLive = true;
        return this;
    }

    /** Names the subscription for operators. For its lag, a message counts as handled once you ask for the next. */
    public SubscribeOptions name(String name) {
        return set("name", name);
    }

    SubscribeOptions set(String parameter, Object value) {
        parameters.put(parameter, value);
        return this;
    }
}
