package chorale;

import java.io.IOException;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;

/** Checks and decodes the bodies of one batch's messages, whether it has records or is packed. */
final class Bodies {
    private final Fields in;
    private final String batchPosition;

    // Messages that were stored together have the same time, and share the object.
    private long lastNanos;
    private Instant lastTime = Instant.EPOCH;

    Bodies(byte[] bytes, int length, String batchPosition) {
        in = new Fields(bytes, length);
        this.batchPosition = batchPosition;
    }

    /** Only follows the lengths of the headers, because most programs read no headers. */
    void check(int offset, int length) throws IOException {
        in.select(offset, length);
        int headersStart = in.skip(in.readVarint());

        in.select(headersStart, in.offset - headersStart);
        while (in.hasMore()) {
            in.skip(in.readVarint());
            in.skip(in.readVarint());
        }
    }

    /** Returns the message of a checked body. It has copies of its bytes, so it doesn't keep the batch in memory. */
    Delivery decode(int offset, int length, String topic, long seq, long prev, long nanos) throws IOException {
        if (nanos != lastNanos) {
            lastNanos = nanos;
            lastTime = Instant.ofEpochSecond(0, nanos);
        }

        in.select(offset, length);
        long headerBytes = in.readVarint();
        byte[] headers = headerBytes == 0 ? null : in.readBytes(headerBytes);
        byte[] payload = in.readBytes(in.remaining());
        return new Delivery(prev, lastTime, topic, null, headers, payload, new Mark(batchPosition, seq, true));
    }

    /** Decodes the headers of a body that has passed {@link #check}. The result shares no memory with them. */
    static List<Header> readHeaders(byte[] encoded) {
        List<Header> headers = new ArrayList<>();
        try {
            for (var in = new Fields(encoded); in.hasMore();) {
                byte[] key = in.readBytes(in.readVarint());
                byte[] value = in.readBytes(in.readVarint());
                headers.add(new Header(key, value));
            }
        } catch (IOException e) {
            throw new AssertionError(e);
        }
        return List.copyOf(headers);
    }
}
