package chorale;

import static chorale.Fields.require;
import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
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
    static final int RECORD_HEAD_BYTES = 40;

    private static final int HEAD_BYTES = 16;
    private static final int MAX_BODY_BYTES = 32 << 20;
    /** A usual batch fits. A larger buffer is dropped after its frame, so that an idle stream doesn't keep it. */
    private static final int MAX_REUSED_BYTES = 96 << 10;
    private static final int KIND_EVENT = 1;
    private static final int KIND_BATCH = 2;
    private static final int KIND_PACKED = 4;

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

    private PackedBatch packed; // null unless one has messages left
    /** The next packed batch can use the memory of the last one. Any other frame drops it, as on an idle stream. */
    private byte[] spareContent = {};

    /** Returns the header Accept of a stream. */
    static String accepted() {
        return Decompressor.isUsable() ? CONTENT_TYPE + "; packed=zstd" : CONTENT_TYPE;
    }

    /**
     * Consumes the input up to the end of the next frame, and returns that frame. Returns null if the input ends first.
     * It throws if the frame is damaged, and must not be called again then.
     *
     * <p>A packed batch comes as several frames. The later ones consume no input.
     */
    Frame next(ByteBuffer input) throws IOException {
        if (packed != null) {
            return nextPart();
        }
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

        if (kind != KIND_PACKED && spareContent.length > 0) {
            spareContent = new byte[0];
        }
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
        require(kind == KIND_EVENT || kind == KIND_BATCH || kind == KIND_PACKED, "its kind is unknown");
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

        if (kind == KIND_PACKED) {
            packed = new PackedBatch(in, messageCount, position, this::topic, spareContent);
            spareContent = packed.content;
            return nextPart();
        }
        List<Delivery> messages = readRecords(in, position);
        require(messageCount > 0 && messages.size() == messageCount, "its number of messages is wrong");
        return new Frame.Batch(messages);
    }

    private Frame nextPart() throws IOException {
        var part = new Frame.Batch(packed.nextPart());
        if (!packed.hasMore()) {
            packed = null;
        }
        return part;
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
        var bodies = new Bodies(in.bytes, in.offset + in.remaining(), batchPosition);
        while (in.hasMore()) {
            messages.add(readRecord(in, bodies));
        }
        return messages;
    }

    private Delivery readRecord(Fields in, Bodies bodies) throws IOException {
        int size = in.readInt();
        String topic = topic(in.readInt());
        long seq = in.readLong();
        long prev = in.readLong();
        long nanos = in.readLong();
        in.skip(RECORD_CHECKSUM_BYTES); // the frame's checksum makes them redundant

        int length = size - RECORD_HEAD_BYTES;
        int offset = in.skip(length);
        in.skip(Math.floorMod(-size, RECORD_ALIGNMENT));

        bodies.check(offset, length);
        return bodies.decode(offset, length, topic, seq, prev, nanos);
    }

    private String topic(int id) throws IOException {
        String topic = topics.get(id);
        require(topic != null, "a record has an unknown topic");
        return topic;
    }

    private static int checksum(byte[] bytes, int length) {
        var crc = new CRC32();
        crc.update(bytes, 0, length);
        return (int) crc.getValue();
    }
}
