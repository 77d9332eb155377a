package chorale;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.zip.CRC32;

/**
 * Decodes the body of one stream. "Subscribe in batches" in docs/reference/http.md has the format.
 *
 * <p>It returns nothing of a frame until all of it has arrived and is valid. So after any failure, the caller can
 * resume at the last message that it has got. One thread at a time may use it.
 */
final class FrameDecoder {
    static final String CONTENT_TYPE = "application/vnd.chorale.frames";

    private static final int HEAD_BYTES = 16;
    private static final int MAX_BODY_BYTES = 32 << 20;
    /** A usual batch fits. A larger buffer is dropped after its frame, so that an idle stream doesn't keep it. */
    private static final int MAX_REUSED_BYTES = 96 << 10;
    private static final int KIND_EVENT = 1;
    private static final int KIND_BATCH = 2;

    private static final int FLAG_CLEAR_TOPICS = 1;
    private static final int FLAG_APPEARED = 2;

    private static final int RECORD_CHECKSUM_BYTES = 8;
    private static final int RECORD_ALIGNMENT = 8;

    private final ByteBuffer head = ByteBuffer.allocate(HEAD_BYTES);
    private ByteBuffer body; // null until the head is complete
    private byte[] reused = {};
    private int kind;
    private int bodyChecksum;

    /** The names of topics by their IDs. The node clears it from time to time, which bounds its size. */
    private Map<Integer, String> topics = new HashMap<>();

    // Messages that were stored together have the same time, and share the object.
    private long lastNanos;
    private Instant lastTime = Instant.EPOCH;

    /**
     * Consumes the input up to the end of the next frame, and returns that frame. Returns null if the input ends first.
     * It throws if the frame is damaged, and must not be called again then.
     */
    Frame next(ByteBuffer input) throws IOException {
        if (body == null) {
            if (!fill(head, input)) {
                return null;
            }
            readHead();
        }
        if (!fill(body, input)) {
            return null;
        }

        byte[] bytes = body.array();
        int length = body.limit();
        body = null;
        require(checksum(bytes, length) == bodyChecksum, "its body has a wrong checksum");

        if (kind == KIND_EVENT) {
            return new Frame.Notice(Json.parse(bytes, 0, length));
        }
        return readBatch(new Fields(bytes, length));
    }

    /** Moves bytes from the input to the target, and reports whether the target is full. */
    private static boolean fill(ByteBuffer target, ByteBuffer input) {
        int count = Math.min(target.remaining(), input.remaining());
        input.get(target.array(), target.position(), count);
        target.position(target.position() + count);
        return !target.hasRemaining();
    }

    /** Checks the head before the body arrives, because a damaged length could make the reader wait for a long time. */
    private void readHead() throws IOException {
        var in = new Fields(head.array());
        int length = in.readInt();
        kind = in.readInt();
        bodyChecksum = in.readInt();
        int expected = checksum(head.array(), in.offset);
        require(in.readInt() == expected, "its head has a wrong checksum");
        head.clear();

        require(length >= 0 && length <= MAX_BODY_BYTES, "it is longer than 32 MiB");
        require(kind == KIND_EVENT || kind == KIND_BATCH, "its kind is unknown");
        body = ByteBuffer.wrap(bufferFor(length), 0, length);
    }

    private byte[] bufferFor(int length) {
        if (length > MAX_REUSED_BYTES) {
            return new byte[length];
        }
        if (length > reused.length) {
            reused = new byte[Math.min(2 * length, MAX_REUSED_BYTES)];
        }
        return reused;
    }

    private Frame readBatch(Fields in) throws IOException {
        int flags = in.readInt();
        require((flags & ~(FLAG_CLEAR_TOPICS | FLAG_APPEARED)) == 0, "it has unknown flags");

        int messageCount = in.readInt();
        int positionBytes = in.readInt();
        int topicCount = in.readInt();
        int nameBytes = in.readInt();

        String position = new String(in.readBytes(positionBytes), US_ASCII);
        require(Positions.hasSeq(position), "its position is invalid");

        if ((flags & FLAG_CLEAR_TOPICS) != 0) {
            topics = new HashMap<>(); // clear would keep the table at its largest size
        }
        readTopics(in, topicCount, nameBytes);

        if ((flags & FLAG_APPEARED) != 0) {
            in.skip(messageCount); // this client has no diff
        }

        List<Delivery> messages = readRecords(in, position);
        require(messageCount > 0 && messages.size() == messageCount, "its number of messages is wrong");
        return new Frame.Batch(messages);
    }

    private void readTopics(Fields in, int count, int nameBytes) throws IOException {
        var ids = new Fields(in.readBytes((long) count * Integer.BYTES));
        String names = new String(in.readBytes(nameBytes), UTF_8);

        int start = 0;
        while (ids.hasMore()) {
            int end = names.indexOf('\n', start);
            require(end >= 0, "it has more topic IDs than names");
            topics.put(ids.readInt(), names.substring(start, end));
            start = end + 1;
        }
        require(start == names.length(), "it has more topic names than IDs");
    }

    private List<Delivery> readRecords(Fields in, String batchPosition) throws IOException {
        List<Delivery> messages = new ArrayList<>();
        while (in.hasMore()) {
            messages.add(readRecord(in, batchPosition));
        }
        return messages;
    }

    /** Copies the payload and the headers, because the next frame overwrites this one. */
    private Delivery readRecord(Fields in, String batchPosition) throws IOException {
        long start = in.offset;
        int size = in.readInt();
        String topic = topics.get(in.readInt());
        require(topic != null, "a record has an unknown topic");

        long seq = in.readLong();
        long prev = in.readLong();
        Instant time = readTime(in);
        in.skip(RECORD_CHECKSUM_BYTES); // the frame's checksum makes them redundant

        long headerBytes = in.readVarint();
        byte[] headers = headerBytes == 0 ? null : checkHeaders(in.readBytes(headerBytes));
        byte[] payload = in.readBytes(start + size - in.offset);
        in.skip(Math.floorMod(-size, RECORD_ALIGNMENT));

        return new Delivery(prev, time, topic, null, headers, payload, new Mark(batchPosition, seq, true));
    }

    private Instant readTime(Fields in) throws IOException {
        long nanos = in.readLong();
        if (nanos != lastNanos) {
            lastNanos = nanos;
            lastTime = Instant.ofEpochSecond(0, nanos);
        }
        return lastTime;
    }

    /** Only follows the lengths, because most programs read no headers. */
    private static byte[] checkHeaders(byte[] encoded) throws IOException {
        for (var in = new Fields(encoded); in.hasMore();) {
            in.skip(in.readVarint());
            in.skip(in.readVarint());
        }
        return encoded;
    }

    /** Decodes the headers of a record that this class has accepted. The result shares no memory with them. */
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

    private static int checksum(byte[] bytes, int length) {
        var crc = new CRC32();
        crc.update(bytes, 0, length);
        return (int) crc.getValue();
    }

    private static void require(boolean valid, String problem) throws IOException {
        if (!valid) {
            throw damaged(problem);
        }
    }

    private static IOException damaged(String problem) {
        return new IOException("a frame is damaged (" + problem + "): if that repeats, check the proxies on the way");
    }

    /**
     * Reads little-endian fields from an array, and throws if one doesn't fit. A {@link ByteBuffer} could do that too,
     * but its many layers of calls are slow until the JIT compiler has inlined them, and a recovery is often the first
     * thing that a program does.
     */
    private static final class Fields {
        private final byte[] bytes;
        private final int end;
        int offset;

        Fields(byte[] bytes) {
            this(bytes, bytes.length);
        }

        Fields(byte[] bytes, int end) {
            this.bytes = bytes;
            this.end = end;
        }

        boolean hasMore() {
            return offset < end;
        }

        /** Moves past a field, and returns where it begins. */
        int skip(long length) throws IOException {
            require(length >= 0 && length <= end - offset, "a field has a wrong length");
            int start = offset;
            offset += (int) length;
            return start;
        }

        byte[] readBytes(long length) throws IOException {
            int start = skip(length);
            return Arrays.copyOfRange(bytes, start, offset);
        }

        int readInt() throws IOException {
            return intAt(skip(Integer.BYTES));
        }

        long readLong() throws IOException {
            int start = skip(Long.BYTES);
            return (intAt(start) & 0xffffffffL) | ((long) intAt(start + Integer.BYTES) << 32);
        }

        /** Reads a length. Each byte has 7 bits of it, the lowest first. A high bit says that another byte follows. */
        long readVarint() throws IOException {
            long value = 0;
            for (int shift = 0; shift < Integer.SIZE; shift += 7) {
                byte next = bytes[skip(1)];
                value |= (long) (next & 0x7f) << shift;
                if (next >= 0) {
                    return value;
                }
            }
            throw damaged("a length has too many bytes");
        }

        private int intAt(int i) {
            return (bytes[i] & 0xff) | (bytes[i + 1] & 0xff) << 8 | (bytes[i + 2] & 0xff) << 16 | bytes[i + 3] << 24;
        }
    }
}
