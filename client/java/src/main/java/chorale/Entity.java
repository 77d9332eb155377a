package chorale;

import java.util.List;

/**
 * The messages of one topic, oldest first.
 *
 * @param version the topic's last seq, or 0 if the topic doesn't exist. Pass it to {@link Client#append}.
 */
public record Entity(List<Delivery> messages, long version) {}
