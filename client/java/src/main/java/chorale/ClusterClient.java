package chorale;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Deque;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedDeque;

/** The client that {@link Client#dial} returns. */
final class ClusterClient implements Client {
    private final Cluster cluster;
    private final Duration timeout; // of each call, or null
    private final BatchingPublisher shared;
    /** An append borrows a producer, so that appends don't wait for each other. */
    private final Deque<BatchingPublisher> idleAppenders;
    /** The publishers to close. It is its own lock. An idle publisher that the program has dropped disappears. */
    private final Set<BatchingPublisher> publishers;

    ClusterClient(DialOptions options) {
        cluster = new Cluster(options.copy());
        timeout = null;
        idleAppenders = new ConcurrentLinkedDeque<>();
        publishers = Collections.newSetFromMap(new WeakHashMap<>());
        shared = publisher();
        if (options.onState != null) {
            cluster.watch.start();
        }
    }

    private ClusterClient(ClusterClient client, Duration timeout) {
        this.timeout = timeout;
        cluster = client.cluster;
        idleAppenders = client.idleAppenders;
        publishers = client.publishers;
        shared = client.shared;
    }

    @Override
    public Client withTimeout(Duration limit) {
        return new ClusterClient(this, DialOptions.positive(limit));
    }

    @Override
    public State state() {
        return cluster.watch.state();
    }

    @Override
    public ClientStats stats() {
        return new ClientStats(cluster.published.get(), cluster.received.get(), cluster.retries.get());
    }

    @Override
    public Ack publish(Message message) {
        return shared.store(List.of(message), timeout);
    }

    @Override
    public CompletableFuture<Ack> publishAsync(Message message) {
        return shared.start(List.of(message), timeout);
    }

    @Override
    public List<Ack> publishMany(List<Message> messages) {
        return shared.storeEach(messages, timeout);
    }

    @Override
    public Ack publishAtomic(List<Message> messages) {
        return shared.store(messages, timeout);
    }

    @Override
    public void flush() {
        shared.flush(timeout);
    }

    @Override
    public BatchingPublisher publisher() {
        return publisherFor(new Producer(cluster, null, 0));
    }

    @Override
    public Publisher publisher(String producer) {
        return publisherFor(new Producer(cluster, Objects.requireNonNull(producer), 0));
    }

    @Override
    public Publisher publisher(String producer, long firstNumber) {
        if (firstNumber < 1) {
            throw new InvalidException("firstNumber is " + firstNumber + ": count from 1");
        }
        return publisherFor(new Producer(cluster, Objects.requireNonNull(producer), firstNumber));
    }

    @Override
    public Subscription subscribe(String... filters) {
        return subscribe(new SubscribeOptions(filters));
    }

    @Override
    public Subscription subscribe(SubscribeOptions options) {
        return cluster.within(timeout, scope -> subscribe(options, scope));
    }

    private Subscription subscribe(SubscribeOptions options, Scope scope) {
        return new ResumingSubscription(cluster, scope, options).open(options.start, options.until);
    }

    @Override
    public GroupConsumer consumer(ConsumerOptions options) {
        return new GroupMember(cluster, options.copy(), timeout);
    }

    @Override
    public Optional<Delivery> get(String topic) {
        Response response = call(new Request("GET", "messages/").with("topic", topic));
        return response.isMissing() ? Optional.empty() : Optional.of(Delivery.from(response.result()));
    }

    @Override
    public List<Delivery> page(String filter, int size) {
        return collect(new SubscribeOptions(filter).start(Start.last(size)).untilTip());
    }

    @Override
    public List<Delivery> pageBefore(String filter, int size, long seq) {
        return seq <= 1 ? List.of() : collect(new SubscribeOptions(filter).start(Start.last(size)).until(seq - 1));
    }

    @Override
    public Entity load(String topic) {
        return load(topic, 0, false);
    }

    @Override
    public Entity load(String topic, long afterVersion, boolean allowGaps) {
        return cluster.within(timeout, scope -> load(topic, afterVersion, allowGaps, scope));
    }

    private Entity load(String topic, long afterVersion, boolean allowGaps, Scope scope) {
        List<Delivery> messages = new ArrayList<>();
        long version = afterVersion;
        boolean partial = false;
        while (true) {
            var request = new Request("GET", "load/").with("topic", topic).with("after", version);
            Response response = cluster.call(request.with("allow_gaps", allowGaps), scope);
            boolean deletedMeanwhile = response.isMissing() && version != afterVersion;
            if (deletedMeanwhile) {
                return load(topic, afterVersion, allowGaps, scope);
            }

            Json page = response.result();
            List<Delivery> added = new ArrayList<>();
            for (Json message : page.list("messages", Json.class)) {
                added.add(Delivery.from(message));
            }
            long before = added.isEmpty() ? page.number("version") : added.get(0).prev();
            if (before != version) { // retention has overtaken the earlier pages
                messages.clear();
            }
            messages.addAll(added);

            version = page.number("version");
            partial |= page.flag("partial");
            if (!page.flag("more")) {
                return new Entity(List.copyOf(messages), version, partial);
            }
        }
    }

    @Override
    public long append(String topic, long version, Message... messages) {
        if (messages.length == 0) {
            throw new InvalidException("nothing to append: pass at least one message");
        }
        for (Message message : messages) {
            if (!message.topic().equals(topic) || message.expectedLastSeq().isPresent()) {
                throw new InvalidException("a message has another topic, or its own expected seq: use publishAtomic");
            }
        }
        List<Message> batch = new ArrayList<>(List.of(messages));
        batch.set(0, messages[0].withExpectedLastSeq(version));

        BatchingPublisher appender = Objects.requireNonNullElseGet(idleAppenders.poll(), this::publisher);
        try {
            return appender.store(batch, timeout).seq() + batch.size() - 1;
        } finally {
            idleAppenders.push(appender); // the same few stay in use, so the cluster remembers them
        }
    }

    @Override
    public List<TopicStats> topics(String... filters) {
        return cluster.within(timeout, scope -> topics(List.of(filters), scope));
    }

    private List<TopicStats> topics(List<String> filters, Scope scope) {
        List<TopicStats> all = new ArrayList<>();
        String after = null;
        do {
            var request = new Request("GET", "topics").with("filter", filters).with("after", after);
            Json page = cluster.call(request, scope).result();
            for (Json t : page.list("topics", Json.class)) {
                all.add(new TopicStats(t.text("name"), t.number("published_messages"), t.number("published_bytes"),
                        t.number("last_seq")));
            }
            after = page.text("next");
        } while (!after.isEmpty());
        return all;
    }

    @Override
    public UserToken issueUserToken(String user, List<String> subscribe, Duration ttl) {
        Json issued = call(new Request("POST", "user-tokens").with("user", user).with("subscribe", subscribe)
                .with("ttl", ttl.toMillis() + "ms")).result();
        return new UserToken(issued.text("token"), Instant.parse(issued.text("expire_time")));
    }

    @Override
    public void close() {
        cluster.closing = true;
        try {
            BatchingPublisher.closeAll(publishers(), cluster.options.closeTimeout);
        } catch (InterruptException e) {
            // The thread keeps its flag, and the futures report what wasn't stored.
        } finally {
            cluster.scope.close();
        }
    }

    private Response call(Request request) {
        return cluster.within(timeout, scope -> cluster.call(request, scope));
    }

    private BatchingPublisher publisherFor(Producer producer) {
        var publisher = new BatchingPublisher(producer, timeout);
        synchronized (publishers) {
            publishers.add(publisher);
        }
        if (cluster.closing) { // close may have missed it
            publisher.abort();
        }
        return publisher;
    }

    private List<BatchingPublisher> publishers() {
        synchronized (publishers) {
            return new ArrayList<>(publishers);
        }
    }

    private List<Delivery> collect(SubscribeOptions options) {
        return cluster.within(timeout, scope -> {
            List<Delivery> messages = new ArrayList<>();
            try (Subscription subscription = subscribe(options, scope)) {
                subscription.messages().forEach(messages::add);
            }
            return messages;
        });
    }
}
