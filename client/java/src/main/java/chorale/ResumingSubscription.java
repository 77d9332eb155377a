package chorale;

import java.io.IOException;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.NoSuchElementException;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;

/** A subscription that reads one stream at a time, and resumes at its position if that fails. */
final class ResumingSubscription implements Subscription {
    /** Messages pass between a quota's delays, so its wait ends only this long after the last one. */
    private static final long THROTTLED_NANOS = TimeUnit.SECONDS.toNanos(5);

    /** An event, a new position, or both. The missing part is null. */
    private record Step(Event event, Mark after) {}

    private final Cluster cluster;
    private final Scope scope;
    private final Map<String, Object> parameters;
    private final Consumer<Gap> onExpired;
    private final Consumer<String> onWarning;
    private final boolean hasEnd;
    private final boolean untilTip;
    private long untilSeq;
    private boolean wantsLive;

    // How far the program has got. Frames are read only while ready is empty, so a new connection continues here.
    private Mark returned;
    private long lastMessageSeq;
    /** It follows returned when the program asks for the next event, so another thread can save it at any time. */
    private volatile Mark handled;
    private final Deque<Step> ready = new ArrayDeque<>();
    /** Events without a position. They wait for the next position, because a failover would repeat them. */
    private final List<Step> held = new ArrayList<>();
    private boolean ended;
    private volatile boolean closedItself; // by the program or at the end, and not only together with the client

    private final List<URI> ranking;
    private Nodes.Search search; // for the current stream; null until it is read

    // Both stream and connecting are set only during a move. The stream isn't read then.
    private Response stream;
    private CompletableFuture<Response> connecting;
    private Backoff backoff; // null unless a stream has failed, and none has made progress since
    private Long waitingSince; // null unless it waits for a node or a quota
    private long throttledUntil = System.nanoTime();
    private Reporter reporter; // of the newest stream, or null
    private final Barrier barrier;

    /** The caller continues with {@link #open} or {@link #resume}. */
    ResumingSubscription(Cluster cluster, Scope parent, SubscribeOptions options) {
        this.cluster = cluster;
        scope = parent.child();
        parameters = new LinkedHashMap<>(options.parameters);
        parameters.put("report_handled", true);
        onExpired = options.onExpired;
        onWarning = Objects.requireNonNullElse(options.onWarning, cluster.searchLog::warn);

        hasEnd = options.until != null;
        ranking = hasEnd ? cluster.nodes.shared : cluster.nodes.newRanking();
        untilTip = "tip".equals(options.until);
        wantsLive = options.reportLive;
        barrier = new Barrier(cluster, scope, ranking, this::seq);
    }

    /** Connects now, so that a start such as the tip means the moment of this call. */
    Subscription open(Start start, Object until) {
        try {
            stream = cluster.call(request(withShortPosition(start), until, false), scope);
            Json opened = stream.result();
            followStream();
            untilSeq = opened.number("until_seq");
            parameters.put("filter", opened.list("filters", String.class)); // they can come from a position
            return resume(opened.text("position"), opened.number("after_seq"));
        } catch (RuntimeException e) {
            close();
            throw e;
        }
    }

    /** Moves the filters of a position into parameters, and checks the size of the filters. */
    private Start withShortPosition(Start start) {
        List<?> filters = (List<?>) parameters.get("filter");
        if (start.parameter.equals("position")) {
            var position = Positions.split((String) start.value);
            start = Start.resume(position.text());
            filters = filters.isEmpty() ? position.filters() : filters;
        }

        Positions.checkSize(filters);
        parameters.put("filter", filters);
        return start;
    }

    /** Sets the position. The first read connects if necessary. */
    ResumingSubscription resume(String position, long seq) {
        returned = new Mark(position, seq);
        handled = returned;
        return this;
    }

    void onClose(Runnable action) {
        scope.onClose(action);
    }

    /** Returns the position after all events that the program has got, whether or not it has handled them. */
    Mark returned() {
        return returned;
    }

    @Override
    public String position() {
        return handled.position();
    }

    @Override
    public long seq() {
        return handled.seq();
    }

    @Override
    public Event next() {
        return poll(Cluster.FOREVER);
    }

    @Override
    public Event poll(Duration timeout) {
        return peek(System.nanoTime() + Cluster.min(timeout, Cluster.FOREVER).toNanos()) == null ? null : take();
    }

    @Override
    public void catchUp(Duration timeout) {
        if (hasEnd) {
            throw new InvalidException("a subscription with an end can't catch up: read it to its end");
        }
        barrier.await(timeout);
    }

    @Override
    public boolean hasEnded() {
        return scope.isClosed();
    }

    @Override
    public Iterator<Event> iterator() {
        return iterator(Event.class);
    }

    @Override
    public Iterable<Delivery> messages() {
        return () -> iterator(Delivery.class);
    }

    @Override
    public void close() {
        closedItself = true;
        scope.close();
    }

    private <T> Iterator<T> iterator(Class<T> type) {
        long never = Cluster.never();
        return new Iterator<>() {
            @Override
            public boolean hasNext() {
                for (Event event = peek(never); event != null; event = peek(never)) {
                    if (type.isInstance(event)) {
                        return true;
                    }
                    take();
                }
                return false;
            }

            @Override
            public T next() {
                boolean announced = !ready.isEmpty() && type.isInstance(ready.peek().event()); // even if closed since
                if (!announced && !hasNext()) {
                    throw new NoSuchElementException();
                }
                return type.cast(take());
            }
        };
    }

    private Event take() {
        Step step = ready.element();
        if (step.event() instanceof Gap gap) {
            onExpired.accept(gap); // if it throws, the next read repeats the gap
        } else if (step.event() instanceof Delivery message) {
            lastMessageSeq = message.seq();
        }

        ready.remove();
        if (step.after() != null) {
            returned = step.after();
        }
        return step.event();
    }

    /** Waits until the first step has an event, and returns that. Returns null at the deadline or the end. */
    private Event peek(long deadline) {
        if (reporter != null) {
            reporter.handled(lastMessageSeq); // the program has come back for more
        }
        barrier.recover();
        markHandled();

        while (!scope.isClosed()) {
            if (!ready.isEmpty() && ready.peek().event() != null) {
                return ready.peek().event();
            } else if (!ready.isEmpty()) {
                take();
                markHandled(); // the step had no event
            } else if (ended) {
                close();
            } else if (!read(deadline)) {
                break;
            }
        }

        if (hasEnd && !closedItself) { // the program must not take a part of its range for all of it
            scope.checkOpen();
        }
        return null;
    }

    private void markHandled() {
        handled = returned;
        barrier.advance(returned.seq());
    }

    /** Reads one frame, or connects. Returns false at the deadline. */
    private boolean read(long deadline) {
        try {
            considerMoving();
            if (stream == null || connecting != null) {
                return connect(deadline);
            }
            Frame frame = stream.next(deadline);
            if (frame instanceof Frame.Batch batch) {
                accept(batch.messages());
            } else if (frame instanceof Frame.Notice notice) {
                accept(notice.json());
            } else {
                return false;
            }
        } catch (IOException e) {
            if (!scope.isClosed()) {
                cluster.leave(stream.node, e, waitingSince());
            }
            disconnect();
        } catch (ClosedException e) {
            scope.close();
        } catch (RuntimeException e) {
            disconnect();
            barrier.fail(e);
            throw e;
        }
        return true;
    }

    /** Starts to connect to a better node, if one is ready. If that refuses, as for a quota, the old stream goes on. */
    private void considerMoving() {
        if (hasEnd || stream == null || connecting != null) {
            return;
        }
        if (search == null) {
            search = cluster.nodes.new Search(ranking, stream.node);
        }

        URI better = search.poll();
        if (better != null) {
            var call = new Call(cluster, request(Start.resume(returned.position()), null, false), scope);
            connecting = CompletableFuture.supplyAsync(() -> {
                Response response = call.tryOnce(better);
                return response != null && response.status == 200 ? response : null;
            }, task -> Scope.daemon("move", task).start());
        }
    }

    /** Accepts all messages of a batch, or none if one has a seq that is too low. */
    private void accept(List<Delivery> batch) {
        long last = returned.seq();
        for (Delivery message : batch) {
            if (message.seq() <= last) {
                throw violation("message", message.seq(), last);
            }
            last = message.seq();
        }

        noteProgress(false);
        cluster.received.addAndGet(batch.size());
        for (Delivery message : batch) {
            ready.add(new Step(message, message.mark()));
        }
    }

    private void accept(Json json) throws IOException {
        long seq = returned.seq();
        switch (json.text("event")) {
            case "message" -> throw violation("message", json.number("seq"), seq); // ignoring it would lose it
            case "expired" -> held.add(new Step(Gap.from(json), null));
            case "deleted" -> {
                if (json.flag("more")) {
                    held.add(new Step(Deletion.from(json), null));
                } else {
                    advance(Deletion.from(json), json, seq + 1);
                }
            }
            case "progress" -> {
                advance(null, json, seq);
                if (json.has("throttled")) {
                    cluster.report(new QuotaException("QUOTA_EXCEEDED", json.text("throttled")), waitingSince());
                }
                if (json.has("warning")) {
                    onWarning.accept(json.text("warning"));
                }
            }
            case "live" -> {
                advance(new Live(), json, seq);
                wantsLive = false;
            }
            case "trimmed" -> {
                if (untilTip) { // the node reads on to this seq, because only then are all gaps known
                    untilSeq = Math.max(untilSeq, json.number("until"));
                }
            }
            case "end" -> {
                advance(null, json, hasEnd ? Math.max(seq, untilSeq) : Long.MAX_VALUE);
                end();
                stream.readRest(Cluster.never());
            }
            case "error" -> {
                cluster.streamFailed(stream, json, waitingSince());
                disconnect();
            }
            default -> {
                // A newer node can have more events.
            }
        }
    }

    /** Accepts an event that has a position, unless its seq is too low. */
    private void advance(Event event, Json json, long lowestSeq) {
        long next = json.number("seq");
        if (next < lowestSeq) {
            throw violation(json.text("event"), next, returned.seq());
        }

        noteProgress(json.has("throttled"));
        ready.add(new Step(event, new Mark(json.text("position"), next)));
    }

    /** Releases the held events, and ends the current wait, because a new position has arrived. */
    private void noteProgress(boolean throttled) {
        ready.addAll(held);
        held.clear();

        backoff = null;
        if (throttled) {
            throttledUntil = System.nanoTime() + THROTTLED_NANOS;
        } else if (waitingSince != null && System.nanoTime() - throttledUntil >= 0) {
            waitingSince = null;
        }
    }

    /** Returns when the current wait began. If there is none, it begins now. */
    private long waitingSince() {
        if (waitingSince == null) {
            waitingSince = System.nanoTime();
        }
        return waitingSince;
    }

    private ViolationException violation(String event, long at, long after) {
        return new ViolationException("node %s sent an unexpected \"%s\" with seq %d after seq %d: report this as a bug"
                .formatted(stream.node.getAuthority(), event, at, after));
    }

    private void end() {
        ended = true;
        if (wantsLive) {
            ready.add(new Step(new Live(), null));
        }
    }

    private void replaceStream(Response next) {
        if (stream != null) {
            stream.close();
        }
        stream = next;
        search = null;
        held.clear();
    }

    private void disconnect() {
        replaceStream(null);
        if (backoff == null) {
            backoff = new Backoff(200);
        }
    }

    /** Connects at the position. Returns false at the deadline. */
    private boolean connect(long deadline) {
        if (hasEnd && returned.seq() >= untilSeq) {
            end();
            return true;
        }
        if (connecting == null) {
            connecting = startConnecting();
        }

        Response next;
        try {
            next = connecting.get(deadline - System.nanoTime(), TimeUnit.NANOSECONDS);
            connecting = null;
        } catch (TimeoutException e) {
            return false;
        } catch (InterruptedException e) {
            throw Scope.interrupted();
        } catch (ExecutionException e) {
            connecting = null;
            throw e.getCause() instanceof RuntimeException failure ? failure : new CompletionException(e.getCause());
        }

        if (next == null) { // a move has failed
            return true;
        }

        replaceStream(next);
        long after = stream.result().number("after_seq");
        if (after != returned.seq()) {
            throw violation("opened", after, returned.seq());
        }
        followStream();
        return true;
    }

    private void followStream() {
        reporter = new Reporter(cluster, stream);
        barrier.stream = stream.result().text("subscription_id");
    }

    /** Uses another thread, so that the attempts continue across polls with short timeouts. */
    private CompletableFuture<Response> startConnecting() {
        Request request = request(Start.resume(returned.position()), hasEnd ? untilSeq : null, untilTip);
        if (!hasEnd) {
            request.giveUpAfter = () -> Cluster.FOREVER;
        }

        Duration pause = backoff == null ? Duration.ZERO : backoff.next();
        return CompletableFuture.supplyAsync(() -> {
            scope.sleep(pause);
            return cluster.call(request, scope);
        }, task -> Scope.daemon("reconnect", task).start());
    }

    private Request request(Start start, Object until, boolean extend) {
        var all = new LinkedHashMap<>(parameters);
        all.put(start.parameter, start.value);
        all.put("report_live", wantsLive ? true : null);
        all.put("until", until);
        all.put("extend", extend ? true : null);

        var request = Request.read(all);
        request.stream = true;
        request.ranking = ranking;
        return request;
    }
}
