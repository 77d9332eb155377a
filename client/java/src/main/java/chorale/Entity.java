package chorale;

import java.util.List;

/**
 * The messages of one topic, oldest first.
 *
 * @param version the topic's last seq, or 0 if the topic doesn't exist. Pass it to {@link Client#append}.
 * @param partial retention has removed the oldest of the wanted messages, so these are only the rest. That happens if
 *     the topic keeps only its last messages, or if the load allows gaps.
 */
public record Entity(List<Delivery> messages, long version, boolean partial) {
    /** Creates an entity that has all its messages. */
    public Entity(List<Delivery> messages, long version) {
        this(messages, version, false);
    }
}
