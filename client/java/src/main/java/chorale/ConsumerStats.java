package chorale;

/**
 * A snapshot of a consumer's counters, which only grow.
 *
 * @param handled the messages whose handler has succeeded
 * @param failures the failed attempts
 * @param deadLetters the dead letters that this member has stored
 */
public record ConsumerStats(long handled, long failures, long deadLetters) {}
