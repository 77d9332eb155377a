package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpHeaders;
import java.net.http.HttpResponse;
import java.net.http.HttpTimeoutException;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Flow;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/**
 * A node's response: frames if it is a stream, and otherwise lines of JSON. One thread at a time reads it.
 *
 * <p>The JDK's own body handlers don't fit: their reads have no timeout, and ignore interrupts in Java 17.
 */
final class Response implements HttpResponse.BodySubscriber<Response>, AutoCloseable {
    /** How many chunks can wait for the reader. Each has about 48 KiB at most. After that, TCP slows the node down. */
    private static final int WINDOW = 16;

    private record Chunk(List<ByteBuffer> buffers, boolean last, Throwable failure) {}

    final URI node;
    final int status;
    final HttpHeaders headers;
    final Scope scope;
    /** What the call has read: the first event of a stream, or all lines of any other response. */
    final List<Json> lines = new ArrayList<>();

    private final Duration timeout;
    private final Runnable onHeard;
    private final BlockingQueue<Chunk> chunks = new LinkedBlockingQueue<>();
    private volatile Flow.Subscription flow;
    private volatile boolean complete;

    // The reader owns these.
    private final Queue<ByteBuffer> unread = new ArrayDeque<>();
    private final FrameDecoder decoder = new FrameDecoder();
    private boolean ended;
    /** When the reader last made room for a chunk. An empty queue means that the node has been silent since then. */
    private long requestedAt = System.nanoTime();

    /** The response owns the scope. It fails if nothing arrives within the timeout, and otherwise calls onHeard. */
    Response(URI node, HttpResponse.ResponseInfo info, Scope scope, Duration timeout, Runnable onHeard) {
        this.node = node;
        this.scope = scope;
        this.timeout = timeout;
        this.onHeard = onHeard;
        status = info.statusCode();
        headers = info.headers();
    }

    /** Returns the first line, or throws the error that it describes. */
    Json result() {
        if (status >= 300) {
            throw ChoraleException.from(status, lines.get(0));
        }
        return lines.get(0);
    }

    /** Returns the next frame of a stream, or null at the deadline, which is a value of {@link System#nanoTime}. */
    Frame next(long deadline) throws IOException {
        while (true) {
            for (; !unread.isEmpty(); unread.remove()) {
                Frame frame = decoder.next(unread.element());
                if (frame != null) {
                    return frame;
                }
            }

            if (ended) {
                throw new IOException("the response has ended early");
            }
            if (!receive(deadline)) {
                return null;
            }
        }
    }

    /** Returns the next frame of a stream, which must be an event and arrive before the deadline. */
    Json nextEvent(long deadline) throws IOException {
        Frame frame = next(deadline);
        if (frame == null) {
            throw new HttpTimeoutException("the response has timed out");
        }
        if (frame instanceof Frame.Notice notice) {
            return notice.json();
        }
        throw new IOException("the response has messages where an event is due: report this as a bug");
    }

    /** Reads the first event of a stream into {@link #lines}. */
    void readFirst(long deadline) throws IOException {
        String type = headers.firstValue("Content-Type").orElse("none");
        if (!type.startsWith(FrameDecoder.CONTENT_TYPE)) {
            throw new IOException("the response has the Content-Type " + type + " instead of "
                    + FrameDecoder.CONTENT_TYPE + ": check the address, and that proxies pass on the header Accept");
        }
        lines.add(nextEvent(deadline));
    }

    /** Reads a response that is no stream into {@link #lines}. */
    void readAll(long deadline) throws IOException {
        byte[] body = readRest(deadline);
        if (status >= 300) {
            lines.add(error(body));
            return;
        }

        int start = 0;
        for (int i = 0; i < body.length; i++) {
            if (body[i] == '\n') {
                lines.add(Json.parse(body, start, i - start));
                start = i + 1;
            }
        }
    }

    /** Waits for the end, and returns the unread bytes. The JDK then uses the connection again. */
    byte[] readRest(long deadline) throws IOException {
        while (!ended) {
            if (!receive(deadline)) {
                throw new HttpTimeoutException("the response has timed out");
            }
        }

        var rest = ByteBuffer.allocate(unread.stream().mapToInt(ByteBuffer::remaining).sum());
        unread.forEach(rest::put);
        unread.clear();
        return rest.array();
    }

    private Json error(byte[] body) {
        try {
            Json error = Json.parse(body, 0, body.length);
            if (!error.text("code").isEmpty()) {
                return error;
            }
        } catch (IOException e) {
            // It comes from a proxy, for example.
        }
        String text = new String(body, 0, Math.min(body.length, 200), UTF_8).strip();
        return new Json(Map.of("message", "HTTP " + status + " from " + node + ": " + text));
    }

    /** Adds a chunk to the unread bytes. Returns false at the deadline. */
    private boolean receive(long deadline) throws IOException {
        long now = System.nanoTime();
        long untilStall = requestedAt + timeout.toNanos() - now;
        long wait = Math.min(untilStall, Math.max(deadline - now, 0));
        Chunk chunk = scope.await(() -> chunks.poll(wait, TimeUnit.NANOSECONDS));
        if (chunk == null && wait == untilStall) {
            throw new HttpTimeoutException("it has been silent for " + timeout.toMillis() + " ms");
        }
        if (chunk == null) {
            return false;
        }
        if (chunk.failure() instanceof HttpTimeoutException silent) {
            throw silent;
        }
        if (chunk.failure() != null) {
            throw new IOException("the connection broke", chunk.failure());
        }

        unread.addAll(chunk.buffers());
        ended = chunk.last();
        requestedAt = System.nanoTime();
        if (!complete) {
            flow.request(1);
        }
        return true;
    }

    @Override
    public void close() {
        scope.close();
    }

    // The JDK calls the following methods in its I/O thread, so they never block.

    @Override
    public CompletionStage<Response> getBody() {
        return CompletableFuture.completedFuture(this);
    }

    @Override
    public void onSubscribe(Flow.Subscription subscription) {
        flow = subscription;
        scope.onClose(() -> {
            if (!complete) { // otherwise, another request may already be using the connection
                subscription.cancel();
            }
        });
        subscription.request(WINDOW);
    }

    @Override
    public void onNext(List<ByteBuffer> buffers) {
        // A slow reader's backlog is no sign of life, because the node may have sent it long ago.
        if (chunks.isEmpty()) {
            onHeard.run();
        }
        chunks.add(new Chunk(buffers, false, null));
    }

    @Override
    public void onError(Throwable failure) {
        chunks.add(new Chunk(List.of(), true, failure));
    }

    @Override
    public void onComplete() {
        complete = true;
        chunks.add(new Chunk(List.of(), true, null));
    }
}
