package chorale;

import java.util.List;

/**
 * A member of a consumer group. The group keeps its position in the cluster, divides its topics among the members, and
 * stores their outputs exactly once. It is safe for concurrent use.
 */
public interface GroupConsumer extends AutoCloseable {
    /**
     * Joins the group, and handles messages until {@link #stop} or {@link #close}. It waits out any outage after it has
     * joined. You can call it once.
     *
     * @throws NoGroupException if the group doesn't exist, or is deleted
     * @throws InterruptException if the thread is interrupted. The member then leaves without committing.
     */
    void run(Handler handler);

    /**
     * Makes {@link #run} finish the current messages, commit, and return. It doesn't wait for that. A handler that
     * still runs after {@link ConsumerOptions#timeout} is interrupted, and the next owner gets its message. If no
     * node takes the last commit in that time, {@code run} throws {@link UncertainException} a second later.
     */
    void stop();

    /**
     * Returns at once, and lets no further call of the handler begin. Running calls finish, and are committed. The
     * member keeps its slots, and still follows rebalances and {@link #stop}.
     */
    void pause();

    /** Ends a pause. */
    void resume();

    /** Reports whether the consumer is paused. */
    boolean paused();

    /** Returns the sorted numbers of the slots that this member has now. It asks no node. */
    List<Integer> slots();

    /**
     * Asks the cluster how far the whole group is behind. It has the timeout of the client that created the consumer.
     * Throws {@link RefusedException} if the node can't measure the lag, for example because a quota is used up.
     */
    Lag lag();

    /** Returns the consumer's counters. */
    ConsumerStats stats();

    /** Calls {@link #stop}, and waits until the member has left. If a handler calls it, it doesn't wait. */
    @Override
    void close();
}
