package chorale;

/**
 * A snapshot of a client's counters, which only grow.
 *
 * @param published the messages that the cluster has acknowledged to publishes and appends, without a group's outputs
 * @param received the messages that have arrived for subscriptions and consumers
 * @param retries the attempts that have failed on a node, and that the client has repeated or could have repeated
 */
public record ClientStats(long published, long received, long retries) {}
