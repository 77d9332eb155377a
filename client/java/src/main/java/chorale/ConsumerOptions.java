package chorale;

import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.function.BiConsumer;
import java.util.function.Consumer;

/** The options of {@link Client#consumer}. Each method changes and returns this object. A consumer copies it. */
public final class ConsumerOptions implements Cloneable {
    private static final int DEFAULT_ATTEMPTS = 3;
    /** It outlasts the restart or the failover of a database. */
    private static final Duration DEFAULT_DEAD_LETTER_AFTER = Duration.ofMinutes(5);

    final String group;
    final List<String> filters;
    Integer slots;
    Integer keyLevels;
    Start start;
    String member; // null for the default
    Duration timeout = Duration.ofSeconds(10);
    String deadLetter;
    int attempts = DEFAULT_ATTEMPTS;
    private Duration deadLetterAfter; // null for the default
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

    /** Names this member for operators. The default is {@code HOST:PID}. */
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
     * Stores a message as a dead letter below the topic if it keeps failing for {@link #deadLetterAfter}, or if the
     * handler throws {@link PermanentException}. Otherwise, a failing message holds up its slot until it succeeds, or
     * an operator skips it.
     */
    public ConsumerOptions deadLetter(String topic) {
        deadLetter = topic;
        return this;
    }

    /** Like {@link #deadLetter(String)}, and sets how often a message must also have failed. The default is 3. */
    public ConsumerOptions deadLetter(String topic, int attempts) {
        if (attempts < 1) {
            throw new InvalidException("attempts is " + attempts + ": pass at least 1");
        }
        deadLetter = topic;
        this.attempts = attempts;
        return this;
    }

    /**
     * Sets how long a message must have been failing before it becomes a dead letter, so that an outage of a database
     * makes none. The default is 5 minutes, or zero if you have asked for only one or two attempts.
     */
    public ConsumerOptions deadLetterAfter(Duration time) {
        if (time.isNegative()) {
            throw new InvalidException("deadLetterAfter is " + time + ": pass zero or more");
        }
        deadLetterAfter = Cluster.min(time, Cluster.FOREVER);
        return this;
    }

    /** Returns how long a message must have been failing to become a dead letter. */
    Duration patience() {
        Duration usual = attempts < DEFAULT_ATTEMPTS ? Duration.ZERO : DEFAULT_DEAD_LETTER_AFTER;
        return Objects.requireNonNullElse(deadLetterAfter, usual);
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
