package chorale;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** A publisher that collects messages in batches, which its {@link Producer} sends. */
final class BatchingPublisher implements Publisher {
    private static final int BATCH_BYTES = 1 << 20;
    private static final int BUFFER_BYTES = 8 << 20;
    private static final int ENTRY_BYTES = 128; // about the memory of an entry, apart from its messages

    /** An atomic batch, which can be a single message. */
    private static final class Entry {
        final byte[] encoded;
        final int messages;
        final CompletableFuture<Ack> future; // null if the caller waits for done

        // Guarded by queue.
        boolean taken; // for a request
        boolean withdrawn; // after its timeout
        boolean alone; // its request was interrupted, and must be repeated as it was

        // One of ack and failure is set before done, unless the entry is withdrawn.
        final CountDownLatch done = new CountDownLatch(1);
        Ack ack;
        RuntimeException failure;

        Entry(byte[] encoded, int messages, CompletableFuture<Ack> future) {
            this.encoded = encoded;
            this.messages = messages;
            this.future = future;
        }

        /** An entry that is larger than the buffer takes all of it. */
        int weight() {
            return Math.min(encoded.length + ENTRY_BYTES, BUFFER_BYTES);
        }
    }

    /** The time of one call. The timeout is null if it has none. */
    private record Limit(Duration timeout, long began) {
        static final Limit NONE = new Limit(null, 0);

        static Limit of(Duration timeout) {
            return timeout == null ? NONE : new Limit(timeout, System.nanoTime());
        }

        long nanosLeft() {
            return timeout == null ? Long.MAX_VALUE : began + timeout.toNanos() - System.nanoTime();
        }
    }

    private final Producer producer;
    private final Cluster cluster;
    private final Duration timeout; // of each call, or null
    private final Semaphore room = new Semaphore(BUFFER_BYTES, true);

    private final ExecutorService sender = singleThread(task -> Scope.daemon("publisher", task));
    /** Completes the futures, and so runs the program's callbacks. */
    private final ExecutorService callbacks = singleThread(this::newCallbackThread);
    private volatile Thread callbackThread;
    private volatile boolean hasFutures; // the program may never look at their errors

    // Guarded by queue. If the queue has entries, sending is true.
    private final Deque<Entry> queue = new ArrayDeque<>();
    private boolean sending;
    private boolean closed;
    private Throwable stoppedAt; // why a named publisher has refused a message. It still sends the accepted ones.
    private RuntimeException refusal; // of a named publisher's message since the last flush, except for a condition
    private CountDownLatch lastDone = new CountDownLatch(0); // of the newest entry

    BatchingPublisher(Producer producer, Duration timeout) {
        this.producer = producer;
        this.timeout = timeout;
        cluster = producer.cluster;
    }

    @Override
    public long open() {
        checkNotStopped();
        if (timeout == null) {
            return producer.open();
        }

        var opening = new FutureTask<>(producer::open); // it goes on after the timeout, like a publish
        Scope.daemon("open", opening).start();
        Limit limit = Limit.of(timeout);
        try {
            return opening.get(limit.nanosLeft(), TimeUnit.NANOSECONDS);
        } catch (InterruptedException e) {
            throw Scope.interrupted();
        } catch (TimeoutException e) {
            throw notSent(limit);
        } catch (ExecutionException e) {
            throw e.getCause() instanceof RuntimeException failure ? failure : new CompletionException(e.getCause());
        }
    }

    @Override
    public Ack publish(Message message) {
        return store(Collections.singletonList(message), timeout);
    }

    @Override
    public CompletableFuture<Ack> publishAsync(Message message) {
        return start(Collections.singletonList(message), timeout);
    }

    @Override
    public List<Ack> publishMany(List<Message> messages) {
        return storeEach(messages, timeout);
    }

    @Override
    public Ack publishAtomic(List<Message> messages) {
        return store(messages, timeout);
    }

    @Override
    public CompletableFuture<Ack> publishAtomicAsync(List<Message> messages) {
        return start(messages, timeout);
    }

    @Override
    public void flush() {
        flush(timeout);
    }

    /** The timeout can be null, here and in the following methods. */
    void flush(Duration within) {
        Limit limit = Limit.of(within);
        if (!awaitOutcomes(limit)) {
            throw uncertain(limit);
        }
        if (takeLoss() instanceof RuntimeException loss) {
            throw loss;
        }
    }

    @Override
    public void close() {
        closeAll(List.of(this), cluster.options.closeTimeout);

        // The exception must be new, because try-with-resources can't add one to itself as suppressed.
        if (hasFutures && takeLoss() instanceof RuntimeException loss) {
            hasFutures = false;
            throw new ClosedException("the publisher is closed, and a message has failed: " + loss.getMessage())
                    .causedBy(loss);
        }
    }

    /** Returns why a named publisher has ended, or else its first refusal since the last call, or null. */
    private RuntimeException takeLoss() {
        synchronized (queue) {
            RuntimeException refused = refusal;
            refusal = null;
            if (producer.failure() != null) {
                return producer.failure();
            }
            return stoppedAt == null ? refused : Producer.endedAt(stoppedAt);
        }
    }

    /** Closes several publishers within the time for one. */
    static void closeAll(List<BatchingPublisher> publishers, Duration timeout) {
        publishers.forEach(BatchingPublisher::refuseMessages);
        try {
            flushForClose(publishers, timeout);
        } finally {
            publishers.forEach(BatchingPublisher::abort);
        }

        flushForClose(publishers, timeout); // the futures get their errors; only a slow callback can delay that
    }

    /** Fails all messages that have no outcome yet. */
    void abort() {
        producer.abort();
    }

    private void refuseMessages() {
        synchronized (queue) {
            closed = true;
        }
    }

    private static void flushForClose(List<BatchingPublisher> publishers, Duration timeout) {
        Limit limit = Limit.of(timeout);
        publishers.forEach(publisher -> publisher.awaitOutcomes(limit));
    }

    /** Returns false if the time is up first. */
    private boolean awaitOutcomes(Limit limit) {
        CountDownLatch done;
        synchronized (queue) {
            done = lastDone;
        }
        if (!await(done, limit)) {
            return false;
        }
        if (callbackThread == null || Thread.currentThread() == callbackThread) {
            return true;
        }

        var called = new CountDownLatch(1);
        callbacks.execute(called::countDown);
        return await(called, limit);
    }

    private static boolean await(CountDownLatch latch, Limit limit) {
        try {
            return latch.await(limit.nanosLeft(), TimeUnit.NANOSECONDS);
        } catch (InterruptedException e) {
            throw Scope.interrupted();
        }
    }

    /** Returns an executor whose thread ends when it is idle, so it needs no shutdown. */
    private static ExecutorService singleThread(ThreadFactory factory) {
        return new ThreadPoolExecutor(0, 1, 1, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), factory);
    }

    private Thread newCallbackThread(Runnable task) {
        callbackThread = Scope.daemon("callbacks", task);
        return callbackThread;
    }

    /** Publishes an atomic batch without waiting for its outcome. */
    CompletableFuture<Ack> start(List<Message> batch, Duration within) {
        Limit limit = Limit.of(within);
        var future = new CompletableFuture<Ack>();
        hasFutures = true;
        try {
            Entry entry = newEntry(batch, future);
            enqueue(entry, limit);
            if (within != null) {
                Future<?> alarm = Alarms.at(limit.began() + within.toNanos(), () -> {
                    ChoraleException failure = expire(entry, limit);
                    callbacks.execute(() -> future.completeExceptionally(failure));
                });
                future.whenComplete((ack, failure) -> alarm.cancel(false));
            }
        } catch (InvalidException | ClosedException | UnavailableException e) {
            future.completeExceptionally(e);
        }
        return future;
    }

    /** Publishes an atomic batch. If the publisher is idle, the caller sends it, which saves two thread switches. */
    Ack store(List<Message> batch, Duration within) {
        Entry entry = newEntry(batch, null);
        Limit limit = Limit.of(within);
        if (within == null && tryStartSending(entry)) {
            sendInCaller(entry);
        } else {
            enqueue(entry, limit);
            if (!await(entry.done, limit)) {
                throw expire(entry, limit);
            }
        }
        return result(entry);
    }

    /** Publishes each message by itself, and waits for all of them. */
    List<Ack> storeEach(List<Message> messages, Duration within) {
        Limit limit = Limit.of(within);
        List<Entry> entries = new ArrayList<>(messages.size());
        for (Message message : messages) {
            entries.add(newEntry(Collections.singletonList(message), null));
        }

        int queued = 0;
        try {
            for (; queued < entries.size(); queued++) {
                enqueue(entries.get(queued), limit);
            }
            if (queued > 0 && !await(entries.get(queued - 1).done, limit)) {
                throw notSent(limit);
            }
        } catch (UnavailableException e) {
            throw withdraw(entries.subList(0, queued)) ? e : uncertain(limit);
        } catch (ClosedException e) {
            throw queued == 0 ? e : new UncertainException("the publisher was closed during the call").causedBy(e);
        }
        return results(entries);
    }

    private Entry newEntry(List<Message> batch, CompletableFuture<Ack> future) {
        try {
            return new Entry(Body.batch(batch), batch.size(), future);
        } catch (RuntimeException | Error e) {
            refuse(e);
            throw e;
        }
    }

    /** Stops a named publisher at a message that it doesn't accept, and returns that message's error. */
    private <T extends Throwable> T refuse(T error) {
        synchronized (queue) {
            if (producer.named && stoppedAt == null) {
                stoppedAt = error;
            }
        }
        return error;
    }

    private void checkNotStopped() {
        synchronized (queue) {
            if (stoppedAt != null) {
                throw Producer.endedAt(stoppedAt);
            }
        }
    }

    private static List<Ack> results(List<Entry> entries) {
        if (entries.stream().allMatch(entry -> entry.failure == null)) {
            return entries.stream().map(entry -> entry.ack).toList();
        }

        List<BatchException.Outcome> outcomes = new ArrayList<>();
        for (Entry entry : entries) {
            RuntimeException error = entry.failure;
            if (error instanceof ConditionException e) { // to the node, each message is the first of an atomic batch
                String text = e.getMessage().replace("of message 0 ", "of message " + outcomes.size() + " ");
                error = new ConditionException(e.code(), text, e.index(), e.lastSeq());
            }
            outcomes.add(new BatchException.Outcome(entry.ack, error));
        }
        throw BatchException.of(outcomes);
    }

    private static Ack result(Entry entry) {
        if (entry.failure != null) {
            throw entry.failure;
        }
        return entry.ack;
    }

    /** Withdraws an entry whose time is up, if that is still possible. Returns the error for its caller. */
    private ChoraleException expire(Entry entry, Limit limit) {
        return withdraw(List.of(entry)) ? notSent(limit) : uncertain(limit);
    }

    /**
     * Keeps the entries from being sent, and reports whether that came in time for all of them. A named producer keeps
     * its entries. Otherwise, later ones would take their numbers, and a restart would continue at the wrong message.
     */
    private boolean withdraw(List<Entry> entries) {
        synchronized (queue) {
            entries.forEach(entry -> entry.withdrawn = !entry.taken && !producer.named);
            return entries.stream().allMatch(entry -> entry.withdrawn);
        }
    }

    private ChoraleException notSent(Limit limit) {
        return new UnavailableException(cluster.describeTimeout(limit.timeout(), limit.began()));
    }

    private ChoraleException uncertain(Limit limit) {
        return new UncertainException("the messages may or may not be stored: " + notSent(limit).getMessage());
    }

    /** After an interrupt, the sender finishes the request, so that the producer's numbers stay known. */
    private void sendInCaller(Entry entry) {
        boolean unfinished = false;
        try {
            send(List.of(entry));
        } catch (InterruptException e) {
            unfinished = producer.needsRepeat();
            throw e;
        } catch (RuntimeException | Error e) {
            producer.endIfNamed(e);
            throw e;
        } finally {
            if (!unfinished) {
                entry.done.countDown();
            }
            handOver(unfinished ? entry : null);
        }
    }

    private boolean tryStartSending(Entry entry) {
        synchronized (queue) {
            if (sending || closed || stoppedAt != null) {
                return false;
            }
            sending = true;
            lastDone = entry.done;
            return true;
        }
    }

    /** Leaves the entries that have arrived meanwhile to the sender. The caller's own entry can be null. */
    private void handOver(Entry unfinished) {
        synchronized (queue) {
            if (unfinished != null) {
                unfinished.alone = true;
                queue.addFirst(unfinished);
            }
            sending = !queue.isEmpty();
            if (sending) {
                sender.execute(this::drain);
            }
        }
    }

    private void enqueue(Entry entry, Limit limit) {
        checkNotStopped(); // before the wait for room, which can be long
        try {
            if (!room.tryAcquire(entry.weight(), limit.nanosLeft(), TimeUnit.NANOSECONDS)) {
                throw refuse(notSent(limit));
            }
        } catch (InterruptedException e) {
            throw refuse(Scope.interrupted());
        }

        synchronized (queue) {
            if (closed || stoppedAt != null) {
                room.release(entry.weight());
                checkNotStopped();
                throw new ClosedException("the publisher or its client is closed: create another one");
            }
            queue.add(entry);
            lastDone = entry.done;
            if (!sending) {
                sending = true;
                sender.execute(this::drain);
            }
        }
    }

    private void drain() {
        for (List<Entry> batch = nextBatch(); !batch.isEmpty(); batch = nextBatch()) {
            try {
                send(batch.stream().filter(entry -> entry.taken).toList());
            } catch (RuntimeException | Error e) { // such as an Error from the token function: no caller may hang
                giveUp(batch, e);
            }
            finish(batch);
        }
    }

    /** Takes the entries for one request. The withdrawn ones among them only wait for their turn to be finished. */
    private List<Entry> nextBatch() {
        synchronized (queue) {
            List<Entry> batch = new ArrayList<>();
            int bytes = 0;
            while (!queue.isEmpty()) {
                bytes += queue.peek().weight();
                if (!batch.isEmpty() && (bytes > BATCH_BYTES || batch.get(0).alone)) {
                    break;
                }
                Entry entry = queue.remove();
                entry.taken = !entry.withdrawn;
                batch.add(entry);
            }
            sending = !batch.isEmpty();
            return batch;
        }
    }

    /** Gives each entry an outcome. Throws if it has waited in vain, as later entries would, too. */
    private void send(List<Entry> batch) {
        if (batch.isEmpty()) {
            return;
        }
        List<byte[]> parts = new ArrayList<>(batch.size());
        batch.forEach(entry -> parts.add(entry.encoded));

        List<Json> outcomes;
        try {
            outcomes = producer.send(Body.join(parts), batch.size());
        } catch (InterruptException e) {
            throw e;
        } catch (ChoraleException e) {
            // A node refuses a whole request for one bad message. Halving finds that message, and keeps the order.
            if (e.isAboutMessage() && batch.size() > 1) {
                List<Entry> first = batch.subList(0, batch.size() / 2);
                send(first);
                finish(first); // the second half may have to wait for long
                send(batch.subList(batch.size() / 2, batch.size()));
                return;
            }
            producer.endIfNamed(e);
            batch.forEach(entry -> entry.failure = e);
            Throwable cause = e instanceof UncertainException ? e.getCause() : e;
            if (cause instanceof UnavailableException || cause instanceof QuotaException) {
                throw e;
            }
            return;
        }

        int first = 0;
        for (Json outcome : outcomes) {
            int end = first + (int) outcome.number("count");
            settle(batch.subList(first, end), outcome);
            first = end;
        }
    }

    /** Applies an outcome to the entries that it covers. If they are stored, their seqs are consecutive. */
    private void settle(List<Entry> entries, Json outcome) {
        if (outcome.has("code")) {
            entries.forEach(entry -> entry.failure = ChoraleException.from(207, outcome));
            synchronized (queue) {
                RuntimeException error = entries.getFirst().failure;
                if (producer.named && refusal == null && !(error instanceof ConditionException)) {
                    refusal = error;
                }
            }
            return;
        }

        long first = outcome.number("seq");
        boolean duplicate = outcome.flag("duplicate");
        long seq = first;
        for (Entry entry : entries) {
            entry.ack = new Ack(seq, duplicate);
            seq += entry.messages;
        }
        cluster.published.addAndGet(seq - first);
    }

    /** Moves the queue into the batch, and fails what has no outcome. Otherwise, each batch would wait as long. */
    private void giveUp(List<Entry> batch, Throwable why) {
        producer.endIfNamed(why);
        synchronized (queue) {
            batch.addAll(queue);
            queue.clear();
        }

        // Only the messages that were sent are uncertain.
        Throwable cause = why instanceof UncertainException ? why.getCause() : why;
        ChoraleException failure = cause instanceof ChoraleException known
                ? known
                : new UncertainException("the publisher has failed: " + cause).causedBy(cause);
        for (Entry entry : batch) {
            if (entry.ack == null && entry.failure == null) {
                entry.failure = failure;
            }
        }
    }

    private void finish(List<Entry> batch) {
        List<Completion> completions = new ArrayList<>();
        int weight = 0;
        for (Entry entry : batch) {
            if (entry.done.getCount() == 0) {
                continue;
            }
            weight += entry.alone ? 0 : entry.weight(); // a caller that sends its own entry takes no room
            boolean hasOutcome = entry.ack != null || entry.failure != null;
            if (entry.future != null && hasOutcome) {
                completions.add(new Completion(entry.future, entry.ack, entry.failure));
            }
        }

        if (!completions.isEmpty()) {
            callbacks.execute(() -> completions.forEach(Completion::run));
        }
        batch.forEach(entry -> entry.done.countDown());
        room.release(weight);
    }

    /** The outcome for a future. Unlike an entry, it doesn't keep the messages in memory while it waits. */
    private record Completion(CompletableFuture<Ack> future, Ack ack, RuntimeException failure) {
        void run() {
            if (failure == null) {
                future.complete(ack);
            } else {
                future.completeExceptionally(failure);
            }
        }
    }
}
