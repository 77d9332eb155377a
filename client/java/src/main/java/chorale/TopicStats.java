package chorale;

/** What was published to a topic. Retention doesn't lower the totals, so less may be kept. */
public record TopicStats(String name, long publishedMessages, long publishedBytes, long lastSeq) {}
