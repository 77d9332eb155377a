package chorale;

/** The size of a topic. The counts include expired messages. */
public record TopicStats(String name, long messages, long bytes, long lastSeq) {}
