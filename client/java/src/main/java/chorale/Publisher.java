package chorale;

import java.util.List;
import java.util.concurrent.CompletableFuture;

/**
 * Stores messages exactly once, in the order of the calls. It is safe for concurrent use.
 *
 * <p>It has one request in flight. Messages that arrive meanwhile go into the next one, so use {@link #publishAsync}
 * for throughput. A message that the cluster refuses fails alone. If the client gives up in an outage, the messages
 * that are waiting can fail, too.
 *
 * <p>A publisher with a producer name ends when a message takes no number: if the message is invalid or denied, the
 * call times out or is interrupted before the publisher has accepted it, or the client gives up. Later calls get
 * {@link ClosedException}. Otherwise the next message would take that number: if row 2 of 3 failed, {@link #open}
 * would return 2 after a restart, and the program would publish row 3 again.
 */
public interface Publisher extends AutoCloseable {
    /**
     * Takes over the producer now, instead of at the first publish. Returns the last number that earlier publishers
     * have used, or 0. Each message or atomic batch that is stored uses one number. So does one that fails for its
     * condition, or for a limit on topics or stored bytes.
     */
    long open();

    /**
     * Stores a message, and waits until it is on the disks of a majority.
     *
     * @throws ConditionException if its condition fails
     * @throws UncertainException if the client gives up without an answer
     * @throws InterruptException if the thread is interrupted. The message may still be stored, in its order.
     */
    Ack publish(Message message);

    /**
     * Like {@link #publish}, but waits only while 8 MiB of earlier messages have no outcome yet. The future has the
     * errors. Canceling it doesn't withdraw the message.
     *
     * <p>One thread completes the futures in order, and runs their callbacks. A slow callback delays later futures, but
     * not their messages. A callback can call all methods of the publisher. It must not wait for a later future, which
     * would never complete: use {@link #publish} or {@code thenCompose} instead.
     */
    CompletableFuture<Ack> publishAsync(Message message);

    /**
     * Publishes the messages in order and in few requests, waits for all of them, and returns their acks. It isn't
     * atomic: if the cluster refuses one, it can still store the others.
     *
     * @throws BatchException if any message fails. It has the outcome of each.
     * @throws UncertainException if the call times out, and some of the messages may be stored
     */
    List<Ack> publishMany(List<Message> messages);

    /** Like {@link #publish}, but stores all messages or none. They get consecutive seqs, and the ack has the first. */
    Ack publishAtomic(List<Message> messages);

    /** Combines {@link #publishAtomic} and {@link #publishAsync}. */
    CompletableFuture<Ack> publishAtomicAsync(List<Message> messages);

    /**
     * Waits until all earlier messages have an outcome. Unless a callback calls it, it also waits for their futures and
     * callbacks. With a producer name, it throws if the publisher has ended, or if a message has failed since the last
     * flush, unless for its condition. Without a name, it doesn't throw the errors of messages.
     */
    void flush();

    /**
     * Refuses further messages, and waits up to {@link DialOptions#closeTimeout} for the earlier ones. The rest fail
     * with {@link ClosedException}, or with {@link UncertainException} if they may be stored.
     *
     * @throws ClosedException if {@link #flush} would throw a message's error, and the publisher has returned futures
     */
    @Override
    void close();
}
