package chorale;

import static chorale.Fields.require;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;

/**
 * A decompressed and checked batch. "Packed batch" in docs/reference/formats.md has the format.
 *
 * <p>It creates its messages a few at a time, because the objects of all would take several times its own memory.
 */
final class PackedBatch {
    /** Returns the name of a topic, or throws if its ID is unknown. */
    interface Names {
        String of(int id) throws IOException;
    }

    private static final int MAX_CONTENT_BYTES = 32 << 20;
    /** Records arrive in batches of about this size. */
    private static final int PART_BYTES = 64 << 10;

    // Where each column begins and where all end, in bytes per message.
    private static final int SEQS = 0;
    private static final int PREVS = 8;
    private static final int TIMES = 16;
    private static final int TOPICS = 24;
    private static final int OFFSETS = 28;
    private static final int LENGTHS = 32;
    private static final int COLUMNS_BYTES = 36;

    final byte[] content; // it can be longer than the size
    private final int size;
    private final int count;
    private final Bodies bodies;
    private final String[] topics;
    private int next;

    /** Throws if any part of the batch is damaged, or if it hasn't this many messages. It may overwrite the buffer. */
    PackedBatch(Fields in, int count, String position, Names names, byte[] buffer) throws IOException {
        this.count = count;
        require(count > 0 && in.readInt() == count, "its number of messages is wrong");
        size = in.readInt();
        require(size >= 0 && size <= MAX_CONTENT_BYTES, "its content is larger than 32 MiB");
        require(count <= size / COLUMNS_BYTES, "its messages are larger than its content");

        int frameBytes = in.readInt();
        content = buffer.length >= size ? buffer : new byte[size + size / 8];
        Decompressor.decompress(in.bytes, in.skip(frameBytes), frameBytes, content, size);
        bodies = new Bodies(content, size, position);
        topics = new String[count];
        check(names);
    }

    /** Also notes the topic of each message. */
    private void check(Names names) throws IOException {
        long total = (long) COLUMNS_BYTES * count; // bodies that overlap could make the messages far larger
        long lastSeq = 0;
        for (int i = 0; i < count; i++) {
            int length = intAt(LENGTHS, i);
            bodies.check(intAt(OFFSETS, i), length);
            total += length;
            require(total <= size, "its messages are larger than its content");

            long seq = longAt(SEQS, i);
            require(seq > lastSeq, "its seqs don't increase");
            lastSeq = seq;

            topics[i] = names.of(intAt(TOPICS, i));
        }
    }

    boolean hasMore() {
        return next < count;
    }

    /** Returns the next messages. There is at least one if {@link #hasMore} is true. */
    List<Delivery> nextPart() throws IOException {
        List<Delivery> part = new ArrayList<>();
        for (int bytes = 0; bytes < PART_BYTES && hasMore(); next++) {
            int length = intAt(LENGTHS, next);
            part.add(bodies.decode(intAt(OFFSETS, next), length, topics[next], longAt(SEQS, next), longAt(PREVS, next),
                    longAt(TIMES, next)));
            bytes += FrameDecoder.RECORD_HEAD_BYTES + length;
        }
        return part;
    }

    /** A column is split by byte: the lowest bytes of all messages come first, then their second bytes, and so on. */
    private int intAt(int column, int i) {
        int at = column * count + i;
        return (content[at] & 0xff) | (content[at + count] & 0xff) << 8 | (content[at + 2 * count] & 0xff) << 16
                | content[at + 3 * count] << 24;
    }

    private long longAt(int column, int i) {
        return (intAt(column, i) & 0xffffffffL) | (long) intAt(column + Integer.BYTES, i) << 32;
    }
}
