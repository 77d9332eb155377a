package chorale;

import java.time.Duration;
import java.util.Iterator;

/**
 * Delivers each matching message once and in order, together with gaps and deletions. If its node fails, it continues
 * on another one. It reads less than 1 MiB and one batch ahead, so a slow program only slows the node down.
 *
 * <p>One thread at a time may read it. Any thread can close it, which ends the iteration. An exception loses no event:
 * the next read continues at the same position.
 */
public interface Subscription extends Iterable<Event>, AutoCloseable {
    /**
     * Returns where to continue after the events that you have handled, for {@link Start#resume}. An event counts as
     * handled once you ask for the next one, with {@link #next}, {@link #poll} or an iterator's {@code hasNext}. So any
     * thread can save the position at any moment, and a restart never skips a message. A gap or deletion that came last
     * can come again. To save a state together with the event that you have just applied, or to stop after an event,
     * use {@link Delivery#position} or {@link Deletion#position}.
     *
     * <p>It also moves past the messages of other topics, so save it while you are idle, too. A position that retention
     * has passed can cause a false gap.
     */
    String position();

    /** Returns the seq of the position. You have handled all matching messages up to it. */
    long seq();

    /**
     * Waits for the next event. Returns null at the end, or if the subscription or its client is closed.
     *
     * @throws ClosedException if the subscription has an end, and its client is closed before that
     * @throws ExpiredException at a gap, unless you set {@link SubscribeOptions#onExpired}
     * @throws OutOfRangeException if the cluster has lost messages before the position
     */
    Event next();

    /** Like {@link #next}, but also returns null after the timeout. {@link #hasEnded} tells the cases apart. */
    Event poll(Duration timeout);

    /**
     * Returns when you have handled every matching event that was acknowledged before the call. It is the read barrier
     * of a service that keeps its state in memory, and its readiness check. An event counts as handled once you ask for
     * the next one, so another thread must be reading. Many threads may call it at once. It waits through failovers,
     * and never succeeds without a leader.
     *
     * @throws UnavailableException after the timeout
     * @throws ClosedException if the subscription is closed, or its last read has failed
     * @throws InvalidException if the subscription has an end
     * @throws DeniedException with a user token
     */
    void catchUp(Duration timeout);

    /** Reports whether a read has reached the end, or the subscription is closed. */
    boolean hasEnded();

    /** Iterates over the remaining events. Its {@code hasNext} waits and throws like {@link #next}. */
    @Override
    Iterator<Event> iterator();

    /** Iterates over only the messages. Use it if you keep no copies to which a deletion would apply. */
    Iterable<Delivery> messages();

    /** Ends the subscription, and closes its connection. The position stays valid. */
    @Override
    void close();
}
