package chorale;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/**
 * A connection to a Chorale cluster. It is safe for concurrent use, so a program needs only one.
 *
 * <pre>{@code
 * try (Client client = Client.dial("localhost:7071")) {
 *     Ack ack = client.publish(Message.of("app/orders/7", "created"));
 * }
 * }</pre>
 *
 * <p>All calls retry, and fail over between the nodes. Their errors are subclasses of {@link ChoraleException}. A call
 * that waits throws {@link InterruptException} if its thread is interrupted.
 *
 * <p>In unit tests, you can mock this interface and those that it returns. A later release can add methods to them.
 */
public interface Client extends AutoCloseable {
    /** Returns a client with the default options. It takes HTTP addresses, such as {@code localhost:7071}. */
    static Client dial(String... addresses) {
        return dial(new DialOptions(addresses));
    }

    /** Returns a client. It connects at the first call. Throws {@link InvalidException} if an option is invalid. */
    static Client dial(DialOptions options) {
        return new ClusterClient(options);
    }

    /**
     * Returns a view of this client whose calls end within the timeout, including all waits and retries. The view is
     * cheap, and shares everything with the client, so closing it closes the client.
     *
     * <p>A call that times out throws {@link UnavailableException}, and its messages are never stored. If they may have
     * been sent, it throws {@link UncertainException}, and the client finishes the request in the background. A
     * publisher with a producer name does that for all messages that it has accepted, so that they keep their numbers.
     *
     * <p>The timeout also applies to the calls of the view's publishers, to opening a subscription, and to {@link
     * GroupConsumer#lag}.
     */
    Client withTimeout(Duration timeout);

    /**
     * Returns at once whether the cluster is reachable. The first call starts a thread that checks the nodes once per
     * second, so the state is also true for an idle client. Until a check has ended, it is {@link State#CONNECTED} if
     * the last call has succeeded, and {@link State#CONNECTING} otherwise.
     */
    State state();

    /** Returns the client's counters. */
    ClientStats stats();

    /** Calls {@link Publisher#publish} on the client's own publisher. */
    Ack publish(Message message);

    /** Calls {@link Publisher#publishAsync} on the client's own publisher. */
    CompletableFuture<Ack> publishAsync(Message message);

    /** Calls {@link Publisher#publishMany} on the client's own publisher. */
    List<Ack> publishMany(List<Message> messages);

    /** Calls {@link Publisher#publishAtomic} on the client's own publisher. */
    Ack publishAtomic(List<Message> messages);

    /** Calls {@link Publisher#flush} on the client's own publisher. */
    void flush();

    /** Returns a publisher with its own order and buffer. */
    Publisher publisher();

    /**
     * Returns a publisher that takes over a named producer. Earlier publishers then get {@link FencedException}, and
     * {@link Publisher#open} says how far they got.
     */
    Publisher publisher(String producer);

    /**
     * Like {@link #publisher(String)}, but repeats the producer's numbers from {@code firstNumber}. Publish the same
     * messages in the same order, and none is stored twice. A different one gets {@link NumberReusedException}.
     */
    Publisher publisher(String producer, long firstNumber);

    /** Subscribes to all stored and future messages that match the filters. Close the subscription after use. */
    Subscription subscribe(String... filters);

    /** Subscribes, and returns once a node has accepted that. Close the subscription after use. */
    Subscription subscribe(SubscribeOptions options);

    /** Returns a member of a consumer group. It joins in {@link GroupConsumer#run}. */
    GroupConsumer consumer(ConsumerOptions options);

    /** Returns a topic's last message. It sees everything that the cluster acknowledged before the call. */
    Optional<Delivery> get(String topic);

    /** Returns the newest messages that match a filter, oldest first. {@link #pageBefore} continues backwards. */
    List<Delivery> page(String filter, int size);

    /** Returns the newest matching messages before a seq, oldest first. The list is empty if there are no more. */
    List<Delivery> pageBefore(String filter, int size, long seq);

    /** Returns all messages of a topic, and its version. Throws {@link ExpiredException} if some have expired. */
    Entity load(String topic);

    /** Returns the messages after a version that you have. With {@code allowGaps}, it leaves out expired ones. */
    Entity load(String topic, long afterVersion, boolean allowGaps);

    /**
     * Stores messages of one topic atomically, if the topic still has this version. Returns the new version.
     * Concurrent calls don't wait for each other.
     *
     * @throws ConditionException if another writer was faster. Load the topic, and decide again.
     */
    long append(String topic, long version, Message... messages);

    /** Lists the topics that match the filters, by name. Without filters, it lists all that you may subscribe to. */
    List<TopicStats> topics(String... filters);

    /**
     * Returns a token with which an end user can only read, within these filters. It never has more rights
     * than this client's token, and ends with it. The ttl can be up to 24 hours.
     */
    UserToken issueUserToken(String user, List<String> subscribe, Duration ttl);

    /**
     * Closes all publishers as {@link Publisher#close} does, within one {@link DialOptions#closeTimeout}. It then ends
     * all calls, subscriptions and consumers. Close your consumers first, so that they can finish. An interrupt ends
     * the wait.
     */
    @Override
    void close();
}
