package chorale;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;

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
 */
public final class Client implements AutoCloseable {
    private final Cluster cluster;
    private final Publisher shared;
    /** An append needs a request of its own. It borrows a producer, so that appends don't wait for each other. */
    private final Queue<Publisher> idleAppenders = new ConcurrentLinkedQueue<>();

    private Client(DialOptions options) {
        cluster = new Cluster(options.copy());
        shared = publisher();
    }

    /** Returns a client with the default options. It takes HTTP addresses, such as {@code localhost:7071}. */
    public static Client dial(String... addresses) {
        return dial(new DialOptions(addresses));
    }

    /** Returns a client. It connects at the first call. Throws {@link InvalidException} if an option is invalid. */
    public static Client dial(DialOptions options) {
        return new Client(options);
    }

    /** Calls {@link Publisher#publish} on the client's own publisher. */
    public Ack publish(Message message) {
        return shared.publish(message);
    }

    /** Calls {@link Publisher#publishAsync} on the client's own publisher. */
    public CompletableFuture<Ack> publishAsync(Message message) {
        return shared.publishAsync(message);
    }

    /** Calls {@link Publisher#publishAtomic} on the client's own publisher. */
    public Ack publishAtomic(List<Message> messages) {
        return shared.publishAtomic(messages);
    }

    /** Returns a publisher with its own order and buffer. */
    public Publisher publisher() {
        return new Publisher(new Producer(cluster, null, 0));
    }

    /**
     * Returns a publisher that takes over a named producer. Earlier publishers then get {@link FencedException}, and
     * {@link Publisher#open} says how far they got.
     */
    public Publisher publisher(String producer) {
        return new Publisher(new Producer(cluster, Objects.requireNonNull(producer), 0));
    }

    /**
     * Like {@link #publisher(String)}, but repeats the producer's numbers from {@code firstNumber}. Publish the same
     * messages in the same order, and none is stored twice. A different one gets {@link NumberReusedException}.
     */
    public Publisher publisher(String producer, long firstNumber) {
        if (firstNumber < 1) {
            throw new InvalidException("firstNumber is " + firstNumber + ": count from 1");
        }
        return new Publisher(new Producer(cluster, Objects.requireNonNull(producer), firstNumber));
    }

    /** Subscribes to all stored and future messages that match the filters. Close the subscription after use. */
    public Subscription subscribe(String... filters) {
        return subscribe(new SubscribeOptions(filters));
    }

    /** Subscribes, and returns once a node has accepted that. Close the subscription after use. */
    public Subscription subscribe(SubscribeOptions options) {
        return new Subscription(cluster, cluster.scope, options).open(options.start, options.until);
    }

    /** Returns a member of a consumer group. It joins in {@link GroupConsumer#run}. */
    public GroupConsumer consumer(ConsumerOptions options) {
        return new GroupConsumer(cluster, options.copy());
    }

    /** Returns a topic's last message. It sees everything that the cluster acknowledged before the call. */
    public Optional<Delivery> get(String topic) {
        Response response = cluster.call(new Request("GET", "messages/").with("topic", topic), cluster.scope);
        return isMissing(response) ? Optional.empty() : Optional.of(Delivery.from(response.result()));
    }

    /** Returns the newest messages that match a filter, oldest first. {@link #pageBefore} continues backwards. */
    public List<Delivery> page(String filter, int size) {
        return collect(new SubscribeOptions(filter).start(Start.last(size)).untilTip());
    }

    /** Returns the newest matching messages before a seq, oldest first. The list is empty if there are no more. */
    public List<Delivery> pageBefore(String filter, int size, long seq) {
        return seq <= 1 ? List.of() : collect(new SubscribeOptions(filter).start(Start.last(size)).until(seq - 1));
    }

    /** Returns all messages of a topic, and its version. Throws {@link ExpiredException} if some have expired. */
    public Entity load(String topic) {
        return load(topic, 0, false);
    }

    /** Returns the messages after a version that you have. With {@code allowGaps}, it leaves out expired ones. */
    public Entity load(String topic, long afterVersion, boolean allowGaps) {
        List<Delivery> messages = new ArrayList<>();
        long version = afterVersion;
        while (true) {
            var request = new Request("GET", "load/").with("topic", topic).with("after", version);
            Response response = cluster.call(request.with("allow_gaps", allowGaps), cluster.scope);
            boolean deletedMeanwhile = isMissing(response) && version != afterVersion;
            if (deletedMeanwhile) {
                return load(topic, afterVersion, allowGaps);
            }

            Json page = response.result();
            List<Delivery> added = page.list("messages", Json.class).stream().map(Delivery::from).toList();
            long before = added.isEmpty() ? page.number("version") : added.get(0).prev();
            if (before != version) { // retention has overtaken the earlier pages
                messages.clear();
            }
            messages.addAll(added);

            version = page.number("version");
            if (!page.flag("more")) {
                return new Entity(List.copyOf(messages), version);
            }
        }
    }

    /**
     * Stores messages of one topic atomically, if the topic still has this version. Returns the new version.
     *
     * @throws ConditionException if another writer was faster. Load the topic, and decide again.
     */
    public long append(long version, Message... messages) {
        if (messages.length == 0) {
            throw new InvalidException("nothing to append: pass at least one message");
        }
        for (Message message : messages) {
            if (!message.topic().equals(messages[0].topic()) || message.expectedLastSeq().isPresent()) {
                throw new InvalidException("a message has another topic, or its own expected seq: use publishAtomic");
            }
        }
        List<Message> batch = new ArrayList<>(List.of(messages));
        batch.set(0, messages[0].withExpectedLastSeq(version));

        Publisher appender = Objects.requireNonNullElseGet(idleAppenders.poll(), this::publisher);
        try {
            return appender.publishAtomic(batch).seq() + batch.size() - 1;
        } finally {
            idleAppenders.add(appender);
        }
    }

    /** Lists the topics that match the filters, by name. Without filters, it lists all that you may subscribe to. */
    public List<TopicStats> topics(String... filters) {
        List<TopicStats> all = new ArrayList<>();
        String after = null;
        do {
            Json page = cluster.ask(new Request("GET", "topics").with("filter", List.of(filters)).with("after", after));
            for (Json t : page.list("topics", Json.class)) {
                all.add(new TopicStats(t.text("name"), t.number("messages"), t.number("bytes"), t.number("last_seq")));
            }
            after = page.text("next");
        } while (!after.isEmpty());
        return all;
    }

    /**
     * Returns a token with which an end user can only read, within these filters. It never has more rights
     * than this client's token, and ends with it. The ttl can be up to 24 hours.
     */
    public UserToken issueUserToken(String user, List<String> subscribe, Duration ttl) {
        Json issued = cluster.ask(new Request("POST", "user-tokens").with("user", user).with("subscribe", subscribe)
                .with("ttl", ttl.toMillis() + "ms"));
        return new UserToken(issued.text("token"), Instant.parse(issued.text("expire_time")));
    }

    /**
     * Waits for the messages of {@link #publishAsync}, and then ends all calls, subscriptions and consumers. Close your
     * own publishers and consumers first, so that they can finish. An interrupt ends the wait.
     */
    @Override
    public void close() {
        cluster.closing = true;
        try {
            shared.close();
        } catch (InterruptException e) {
            // The thread keeps its flag, and the futures report what wasn't stored.
        } finally {
            cluster.scope.close();
        }
    }

    private List<Delivery> collect(SubscribeOptions options) {
        List<Delivery> messages = new ArrayList<>();
        try (Subscription subscription = subscribe(options)) {
            subscription.messages().forEach(messages::add);
        }
        return messages;
    }

    private static boolean isMissing(Response response) {
        return response.lines.get(0).text("code").equals("NO_MESSAGE");
    }
}
