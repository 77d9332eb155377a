package chorale;

/**
 * Confirms that a message is on the disks of a majority.
 *
 * @param seq of the message, or of the first message of an atomic batch
 * @param duplicate whether an earlier attempt had already stored it
 */
public record Ack(long seq, boolean duplicate) {}
