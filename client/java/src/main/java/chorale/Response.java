package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.net.SocketTimeoutException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Arrays;
import java.util.Map;
import org.apache.hc.core5.http.ClassicHttpResponse;

/**
 * A node's response: frames if it is a stream, and otherwise one object in JSON. One thread at a time reads it, straight
 * from the socket, so TCP slows the node down for a slow reader.
 */
final class Response implements AutoCloseable {
    private static final int STREAM_BUFFER_BYTES = 32 << 10;
    private static final int FIRST_BUFFER_BYTES = 4 << 10;

    final URI node;
    final int status;
    final Scope scope;
    /** What the call has read: the first event of a stream, or the object or error of any other response. */
    Json json;

    private final Exchange exchange;
    private final ClassicHttpResponse head;
    private final InputStream body;
    private final Duration timeout;
    private long arrivedAt = System.nanoTime(); // of the last bytes
    private boolean ended;

    // Only a stream has these.
    private ByteBuffer unread;
    private FrameDecoder decoder;

    /** The response owns the exchange. It fails if nothing arrives within the timeout. */
    Response(Exchange exchange, ClassicHttpResponse head, Duration timeout) throws IOException {
        this.exchange = exchange;
        this.head = head;
        this.timeout = timeout;
        node = exchange.connection.node;
        scope = exchange.scope;
        status = head.getCode();
        body = head.getEntity().getContent();
    }

    /** Returns null if the header is missing. */
    String header(String name) {
        var header = head.getFirstHeader(name);
        return header == null ? null : header.getValue();
    }

    /** Returns {@link #json}, or throws the error that it describes. */
    Json result() {
        if (status >= 300) {
            throw ChoraleException.from(status, json);
        }
        return json;
    }

    /** Reports whether the node has served a read, but has no such message. */
    boolean isMissing() {
        return json.text("code").equals("NO_MESSAGE");
    }

    /** Returns the next frame of a stream, or null at the deadline, which is a value of {@link System#nanoTime}. */
    Frame next(long deadline) throws IOException {
        while (true) {
            Frame frame = decoder.next(unread);
            if (frame != null) {
                return frame;
            }

            int count = receive(unread.array(), 0, deadline);
            if (count < 0) {
                throw new IOException("the response has ended early");
            }
            if (count == 0) {
                return null;
            }
            unread.position(0).limit(count);
        }
    }

    /** Returns the next frame of a stream, which must be an event and arrive before the deadline. */
    Json nextEvent(long deadline) throws IOException {
        Frame frame = next(deadline);
        if (frame == null) {
            throw Connection.timedOut();
        }
        if (frame instanceof Frame.Notice notice) {
            return notice.json();
        }
        throw new IOException("the response has messages where an event is due: report this as a bug");
    }

    /** Reads the first event of a stream into {@link #json}. */
    void readFirst(long deadline) throws IOException {
        String type = header("Content-Type");
        if (type == null || !type.startsWith(FrameDecoder.CONTENT_TYPE)) {
            throw new IOException("the response has the Content-Type " + (type == null ? "none" : type) + " instead of "
                    + FrameDecoder.CONTENT_TYPE + ": check the address, and that proxies pass on the header Accept");
        }

        unread = ByteBuffer.allocate(STREAM_BUFFER_BYTES).limit(0);
        decoder = new FrameDecoder();
        json = nextEvent(deadline);
    }

    /** Reads a response that is no stream into {@link #json}. */
    void readAll(long deadline) throws IOException {
        ByteBuffer all = readRest(deadline);
        json = status >= 300 ? error(all) : Json.parse(all.array(), 0, all.limit());
    }

    /** Waits for the end, and returns the bytes that hadn't arrived yet. The connection then returns to the pool. */
    ByteBuffer readRest(long deadline) throws IOException {
        byte[] bytes = new byte[FIRST_BUFFER_BYTES];
        int length = 0;
        for (int count = receive(bytes, 0, deadline); count >= 0; count = receive(bytes, length, deadline)) {
            if (count == 0) {
                throw Connection.timedOut();
            }
            length += count;
            if (length == bytes.length) {
                bytes = Arrays.copyOf(bytes, 2 * length);
            }
        }
        return ByteBuffer.wrap(bytes, 0, length);
    }

    private Json error(ByteBuffer bytes) throws IOException {
        try {
            Json error = Json.parse(bytes.array(), 0, bytes.limit());
            if (!error.text("code").isEmpty()) {
                return error;
            }
        } catch (IOException e) {
            // It comes from a proxy, for example.
        }
        String text = new String(bytes.array(), 0, Math.min(bytes.limit(), 200), UTF_8).strip();
        String message = "HTTP " + status + " from " + node + ": " + text;
        if (status < 400 || status == 404) { // a proxy can answer like this while its nodes are down
            throw new IOException(message);
        }
        return new Json(Map.of("message", message));
    }

    /** Reads into the target from the offset on. Returns the number of bytes, 0 at the deadline, or -1 at the end. */
    private int receive(byte[] target, int offset, long deadline) throws IOException {
        scope.checkOpen();
        if (ended) {
            return -1;
        }

        long stalledAt = arrivedAt + timeout.toNanos();
        boolean stallsFirst = stalledAt - deadline <= 0;
        exchange.connection.deadline = stallsFirst ? stalledAt : deadline;
        try {
            int count = body.read(target, offset, target.length - offset);
            arrivedAt = System.nanoTime();
            ended = count < 0;
            if (ended) {
                exchange.finish();
            }
            return count;
        } catch (IOException e) {
            IOException why = exchange.explain(e);
            if (why != e) {
                throw why;
            }
            if (!(e instanceof SocketTimeoutException)) {
                throw new IOException("the connection broke", e);
            }
            if (stallsFirst) {
                throw new SocketTimeoutException("it has been silent for " + timeout.toMillis() + " ms");
            }
            return 0;
        }
    }

    @Override
    public void close() {
        scope.close();
    }
}
