package chorale;

import java.io.ByteArrayOutputStream;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/** A publisher that collects messages in batches, which its {@link Producer} sends. */
final class BatchingPublisher implements Publisher {
    private static final int BATCH_BYTES = 1 << 20;
    private static final int BUFFER_BYTES = 8 << 20;
    private static final int ENTRY_BYTES = 128; // about the memory of an entry, apart from its lines
    private static final long CLOSE_NANOS = TimeUnit.SECONDS.toNanos(10);

    /** A message or an atomic batch. */
    private static final class Entry {
        final byte[] lines;
        final boolean atomic;
        final CompletableFuture<Ack> future; // null if the caller waits for done

        // One of ack and failure is set before done.
        final CountDownLatch done = new CountDownLatch(1);
        Ack ack;
        RuntimeException failure;

        Entry(byte[] lines, boolean atomic, CompletableFuture<Ack> future) {
            this.lines = lines;
            this.atomic = atomic;
            this.future = future;
        }

        /** An entry that is larger than the buffer takes all of it. */
        int weight() {
            return Math.min(lines.length + ENTRY_BYTES, BUFFER_BYTES);
        }
    }

    private final Producer producer;
    private final Semaphore room = new Semaphore(BUFFER_BYTES, true);

    private final ExecutorService sender = singleThread(task -> Scope.daemon("publisher", task));
    /** Completes the futures, and so runs the program's callbacks. */
    private final ExecutorService callbacks = singleThread(this::newCallbackThread);
    private volatile Thread callbackThread;

    // Guarded by queue. If the queue has entries, sending is true.
    private final Deque<Entry> queue = new ArrayDeque<>();
    private boolean sending;
    private boolean closed;
    private CountDownLatch lastDone = new CountDownLatch(0); // of the newest entry

    BatchingPublisher(Producer producer) {
        this.producer = producer;
    }

    @Override
    public long open() {
        return producer.open();
    }

    @Override
    public Ack publish(Message message) {
        return store(new Entry(Json.line(message::write), false, null));
    }

    @Override
    public CompletableFuture<Ack> publishAsync(Message message) {
        return start(() -> Json.line(message::write), false);
    }

    @Override
    public Ack publishAtomic(List<Message> messages) {
        return store(new Entry(encode(messages), true, null));
    }

    @Override
    public CompletableFuture<Ack> publishAtomicAsync(List<Message> messages) {
        return start(() -> encode(messages), true);
    }

    @Override
    public void flush() {
        flushUntil(Cluster.never());
    }

    @Override
    public void close() {
        closeAll(List.of(this));
    }

    /** Closes several publishers within the time for one. */
    static void closeAll(List<BatchingPublisher> publishers) {
        publishers.forEach(BatchingPublisher::refuseMessages);
        try {
            flushForClose(publishers);
        } finally {
            publishers.forEach(BatchingPublisher::abort);
        }

        flushForClose(publishers); // the futures get their errors; only a slow callback can delay that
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

    private static void flushForClose(List<BatchingPublisher> publishers) {
        long deadline = System.nanoTime() + CLOSE_NANOS;
        publishers.forEach(publisher -> publisher.flushUntil(deadline));
    }

    private void flushUntil(long deadline) {
        CountDownLatch done;
        synchronized (queue) {
            done = lastDone;
        }

        try {
            done.await(deadline - System.nanoTime(), TimeUnit.NANOSECONDS);
            if (Thread.currentThread() != callbackThread) {
                var called = new CountDownLatch(1);
                callbacks.execute(called::countDown);
                called.await(deadline - System.nanoTime(), TimeUnit.NANOSECONDS);
            }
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

    private static byte[] encode(List<Message> messages) {
        if (messages.isEmpty()) {
            throw new InvalidException("the batch is empty: pass at least one message");
        }
        var lines = new ByteArrayOutputStream();
        messages.forEach(message -> lines.writeBytes(Json.line(message::write)));
        return lines.toByteArray();
    }

    private CompletableFuture<Ack> start(Supplier<byte[]> lines, boolean atomic) {
        try {
            return enqueue(new Entry(lines.get(), atomic, new CompletableFuture<>())).future;
        } catch (InvalidException | ClosedException e) {
            return CompletableFuture.failedFuture(e);
        }
    }

    /** Waits for an entry's outcome. If the publisher is idle, the caller sends it, which saves two thread switches. */
    private Ack store(Entry entry) {
        if (tryStartSending(entry)) {
            try {
                send(List.of(entry));
            } finally {
                entry.done.countDown();
                handOver();
            }
        } else {
            try {
                enqueue(entry).done.await();
            } catch (InterruptedException e) {
                throw Scope.interrupted();
            }
        }

        if (entry.failure != null) {
            throw entry.failure.getCause() instanceof InterruptException interrupt ? interrupt : entry.failure;
        }
        return entry.ack;
    }

    private boolean tryStartSending(Entry entry) {
        synchronized (queue) {
            if (sending || closed) {
                return false;
            }
            sending = true;
            lastDone = entry.done;
            return true;
        }
    }

    /** Leaves the entries that have arrived meanwhile to the sender. */
    private void handOver() {
        synchronized (queue) {
            sending = !queue.isEmpty();
            if (sending) {
                sender.execute(this::drain);
            }
        }
    }

    private Entry enqueue(Entry entry) {
        try {
            room.acquire(entry.weight());
        } catch (InterruptedException e) {
            throw Scope.interrupted();
        }

        synchronized (queue) {
            if (closed) {
                room.release(entry.weight());
                throw new ClosedException("the publisher or its client is closed: create another one");
            }
            queue.add(entry);
            lastDone = entry.done;
            if (!sending) {
                sending = true;
                sender.execute(this::drain);
            }
        }
        return entry;
    }

    private void drain() {
        for (List<Entry> batch = nextBatch(); !batch.isEmpty(); batch = nextBatch()) {
            try {
                send(batch);
            } catch (RuntimeException | Error e) { // such as an Error from the token function: no caller may hang
                giveUp(batch, e);
            }
            finish(batch);
        }
    }

    /** Takes the entries for one request. An atomic batch needs its own. */
    private List<Entry> nextBatch() {
        synchronized (queue) {
            List<Entry> batch = new ArrayList<>();
            int bytes = 0;
            while (!queue.isEmpty()) {
                bytes += queue.peek().weight();
                if (!batch.isEmpty() && (bytes > BATCH_BYTES || batch.get(0).atomic || queue.peek().atomic)) {
                    break;
                }
                batch.add(queue.remove());
            }
            sending = !batch.isEmpty();
            return batch;
        }
    }

    /** Gives each entry an outcome. Throws if it has waited in vain, as later entries would, too. */
    private void send(List<Entry> batch) {
        var body = new ByteArrayOutputStream();
        batch.forEach(entry -> body.writeBytes(entry.lines));

        Response response;
        try {
            response = producer.send(body.toByteArray(), batch.size(), batch.get(0).atomic);
        } catch (ChoraleException e) {
            // A node refuses a whole request for one bad message. Halving finds that message, and keeps the order.
            if (e.isAboutMessage() && batch.size() > 1) {
                send(batch.subList(0, batch.size() / 2));
                send(batch.subList(batch.size() / 2, batch.size()));
                return;
            }
            batch.forEach(entry -> entry.failure = e);
            Throwable cause = e instanceof UncertainException ? e.getCause() : e;
            if (cause instanceof UnavailableException || cause instanceof QuotaException) {
                throw e;
            }
            return;
        }

        for (int i = 0; i < batch.size(); i++) {
            Json outcome = response.lines.get(i);
            if (outcome.has("code")) {
                batch.get(i).failure = ChoraleException.from(response.status, outcome);
            } else {
                batch.get(i).ack = new Ack(outcome.number("seq"), outcome.flag("duplicate"));
            }
        }
    }

    /** Moves the queue into the batch, and fails what has no outcome. Otherwise, each batch would wait as long. */
    private void giveUp(List<Entry> batch, Throwable why) {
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
        int weight = 0;
        for (Entry entry : batch) {
            weight += entry.weight();
            CompletableFuture<Ack> future = entry.future; // the tasks must not keep the entry's lines in memory
            Ack ack = entry.ack;
            RuntimeException failure = entry.failure;
            if (future != null && failure == null) {
                callbacks.execute(() -> future.complete(ack));
            } else if (future != null) {
                callbacks.execute(() -> future.completeExceptionally(failure));
            }
            entry.done.countDown();
        }
        room.release(weight);
    }
}
