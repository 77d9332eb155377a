package chorale;

import java.util.function.LongSupplier;

/**
 * The failed attempts of one message, which decide whether it becomes a dead letter. Their number can't tell a bad
 * message from a database that is away, because both fail each time. So the handler says which it is, or time does.
 */
final class Streak {
    private static final int MAX_CAUSES = 100; // a chain of causes can be a cycle

    private final GroupMember consumer;
    private final LongSupplier clock;
    private long since; // the first failure, or the first after the last pause or temporary error
    private long pauses;
    private boolean wasTemporary; // the last failure

    /** Create it at the first failure. The clock counts nanoseconds. */
    Streak(GroupMember consumer, LongSupplier clock) {
        this.consumer = consumer;
        this.clock = clock;
        since = clock.getAsLong();
        pauses = consumer.pauses.get();
    }

    /** Reports whether the message becomes a dead letter after this attempt. */
    boolean givesUp(boolean isRetriedLetter, int attempt, Throwable failure) {
        ConsumerOptions options = consumer.options;
        if (wasTemporary || pauses != consumer.pauses.get()) {
            pauses = consumer.pauses.get();
            since = clock.getAsLong();
        }
        if (options.deadLetter == null && !isRetriedLetter) {
            return false;
        }

        Throwable mark = outermostMark(failure);
        wasTemporary = mark != null && !(mark instanceof PermanentException);
        if (mark != null) {
            return mark instanceof PermanentException;
        }
        // A retried letter is out of order already, and must not hold up the other letters.
        boolean hasWaited = isRetriedLetter || clock.getAsLong() - since >= options.patience().toNanos();
        return hasWaited && attempt >= options.attempts;
    }

    /** Returns null if there is none. */
    private static Throwable outermostMark(Throwable failure) {
        try {
            for (int depth = 0; failure != null && depth < MAX_CAUSES; depth++, failure = failure.getCause()) {
                if (isMark(failure)) {
                    return failure;
                }
            }
        } catch (RuntimeException | StackOverflowError e) {
            // getCause is the program's code, too.
        }
        return null;
    }

    /** Reports whether an error says if the message is to blame. An outage that a call of the handler meets does. */
    private static boolean isMark(Throwable failure) {
        boolean isUnanswered = failure instanceof UncertainException e && !e.code().equals("OUTCOME_FORGOTTEN");
        boolean isOutage = isUnanswered || failure instanceof UnavailableException;
        return isOutage || failure instanceof TemporaryException || failure instanceof PermanentException;
    }
}
