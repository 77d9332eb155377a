package chorale;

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
     * still runs after {@link ConsumerOptions#timeout} is interrupted, and the next owner gets its message.
     */
    void stop();

    /** Calls {@link #stop}, and waits until the member has left. If a handler calls it, it doesn't wait. */
    @Override
    void close();
}
