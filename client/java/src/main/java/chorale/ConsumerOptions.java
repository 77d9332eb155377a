package chorale;

import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.function.BiConsumer;
import java.util.function.Consumer;

/** The options of {@link Client#consumer}. Each method changes and returns this object. A consumer copies it. */
public final class ConsumerOptions implements Cloneable {
    final String group;
    final List<String> filters;
    Integer slots;
    Integer keyLevels;
    Start start;
    String member = "java:" + ProcessHandle.current().pid();
    Duration timeout = Duration.ofSeconds(10);
    String deadLetter;
    int attempts = 3;
    Consumer<Gap> onExpired;
    Consumer<Deletion> onDeleted;
    BiConsumer<Event, Throwable> onFailure;

    /** Takes the name of the group. With filters, the consumer creates the group if necessary. */
    public ConsumerOptions(String group, String... filters) {
        this.group = group;
        this.filters = List.of(filters);
        onFailure = (event, error) -> {
            Object what = event instanceof Deletion ? "a deletion" : event; // its filter may name what was erased
            Cluster.warn("group " + group + " has failed to handle " + what + ": see chorale groups show", error);
        };
    }

    /** Divides the topics into this many slots. Each slot is handled by one thread of one member. */
    public ConsumerOptions slots(int count) {
        slots = count;
        return this;
    }

    /** Keeps topics in the same slot, and so in order, if they share this many levels. */
    public ConsumerOptions keyLevels(int levels) {
        keyLevels = levels;
        return this;
    }

    /** Sets where a new group or an added filter begins. The default is {@link Start#first}. */
    public ConsumerOptions start(Start start) {
        this.start = start;
        return this;
    }

    /** Names this member for operators. The default is {@code java:PID}. */
    public ConsumerOptions member(String name) {
        member = name;
        return this;
    }

    /**
     * Sets when a paused member loses its slots, from 1 s to 10 minutes. It is also the time to finish a message when
     * another member needs the slot, or when this one stops. The default is 10 s.
     */
    public ConsumerOptions timeout(Duration timeout) {
        this.timeout = timeout;
        return this;
    }

    /**
     * Gives up on a message after this many attempts, and stores it as a dead letter below the topic. Otherwise, a
     * failing message holds up its slot until it succeeds, or an operator skips it.
     */
    public ConsumerOptions deadLetter(String topic, int attempts) {
        if (attempts < 1) {
            throw new InvalidException("attempts is " + attempts + ": pass at least 1");
        }
        deadLetter = topic;
        this.attempts = attempts;
        return this;
    }

    /** Allows gaps, and passes each to a function. Otherwise, expired messages hold up their slot until a skip. */
    public ConsumerOptions onExpired(Consumer<Gap> function) {
        onExpired = function;
        return this;
    }

    /**
     * Passes deletions to a function, in order with the messages, so that you can remove your own copies. Each slot
     * that may have such topics calls it. It is retried like a handler, and erasures wait for it.
     */
    public ConsumerOptions onDeleted(Consumer<Deletion> function) {
        onDeleted = function;
        return this;
    }

    /** Passes each failed attempt to a function, instead of logging it. If the function throws, the consumer ends. */
    public ConsumerOptions onFailure(BiConsumer<Event, Throwable> function) {
        onFailure = Objects.requireNonNull(function);
        return this;
    }

    ConsumerOptions copy() {
        try {
            return (ConsumerOptions) clone();
        } catch (CloneNotSupportedException e) {
            throw new AssertionError(e);
        }
    }
}
