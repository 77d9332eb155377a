package chorale;

import java.util.Arrays;
import java.util.List;

/**
 * Encodes messages for a publish or a commit. docs/reference/http.md has the format. Each message is self-contained, so
 * a call encodes its own, and a request joins those of several calls.
 */
final class Body {
    static final String CONTENT_TYPE = "application/vnd.chorale.messages";
    static final byte[] NONE = {};
    private static final byte[] MAGIC = {(byte) 0x89, 'C', 'H', 'M'};

    private static final int FLAG_SAME_BATCH = 1;
    private static final int FLAG_EXPECT = 2;
    private static final int FLAG_UNCHANGED = 4;
    private static final int FLAG_INPUT = 8;
    private static final int FLAG_FAILURE = 16;

    private byte[] bytes = NONE;
    private int length;

    private Body() {}

    /** Encodes an atomic batch. A single message is a batch, too. */
    static byte[] batch(List<Message> messages) {
        if (messages.isEmpty()) {
            throw new InvalidException("the batch is empty: pass at least one message");
        }

        var body = new Body();
        for (Message message : messages) {
            body.addMessage(message, body.length == 0 ? 0 : FLAG_SAME_BATCH);
        }
        return body.toArray();
    }

    /** Encodes a handler's outputs. Each names its input, so that it can't undo an erasure. */
    static byte[] outputs(List<Message> outputs, Delivery input) {
        var body = new Body();
        for (Message output : outputs) {
            if (output.expectedLastSeq().isPresent() || output.unchanged().isPresent()) {
                throw new InvalidException("an output has a condition: leave it out, or use a publisher");
            }
            body.addMessage(output, FLAG_INPUT);
            body.addLong(input.seq());
            body.addText(input.topic());
        }
        return body.toArray();
    }

    /** Encodes the request to store an input as a dead letter. */
    static byte[] deadLetter(Delivery input, String reason) {
        var body = new Body();
        body.addRecord(FLAG_INPUT | FLAG_FAILURE, input.topic(), input.headers(), input.payload());
        body.addLong(input.seq());
        body.addText("");
        body.addText(reason);
        return body.toArray();
    }

    /** Returns the body of a request with these encoded messages. It is empty if there are none. */
    static byte[] join(List<byte[]> parts) {
        long size = 0;
        for (byte[] part : parts) {
            size += part.length;
        }
        if (size == 0) {
            return NONE;
        }

        var body = new Body();
        body.reserve(MAGIC.length + size);
        body.add(MAGIC);
        for (byte[] part : parts) {
            body.add(part);
        }
        return body.toArray();
    }

    private void addMessage(Message message, int flags) {
        flags |= message.expectedLastSeq().isPresent() ? FLAG_EXPECT : 0;
        flags |= message.unchanged().isPresent() ? FLAG_UNCHANGED : 0;
        addRecord(flags, message.topic(), message.headers(), message.payload());

        if (message.expectedLastSeq().isPresent()) {
            addLong(message.expectedLastSeq().getAsLong());
        }
        if (message.unchanged().isPresent()) {
            Message.Unchanged condition = message.unchanged().get();
            addLong(condition.since());
            addInt(condition.filters().size());
            condition.filters().forEach(this::addText);
        }
    }

    private void addRecord(int flags, String topic, List<Header> headers, byte[] payload) {
        byte[] name = Utf8.encode(topic);
        long headerBytes = 0;
        for (Header header : headers) {
            headerBytes += prefixedSize(header.key().length) + prefixedSize(header.value().length);
        }
        long recordBytes = prefixedSize(headerBytes) + payload.length;
        reserve(3L * Integer.BYTES + name.length + recordBytes);

        addInt(flags);
        addInt(name.length);
        addInt((int) recordBytes);
        add(name);
        addVarint((int) headerBytes);
        for (Header header : headers) {
            addVarint(header.key().length);
            add(header.key());
            addVarint(header.value().length);
            add(header.value());
        }
        add(payload);
    }

    /** Returns the size of a field together with the varint of its length. */
    private static long prefixedSize(long fieldBytes) {
        int bits = Long.SIZE - Long.numberOfLeadingZeros(fieldBytes | 1);
        return (bits + 6) / 7 + fieldBytes;
    }

    private void addText(String text) {
        byte[] encoded = Utf8.encode(text);
        addInt(encoded.length);
        add(encoded);
    }

    private void addLong(long value) {
        addInt((int) value);
        addInt((int) (value >>> Integer.SIZE));
    }

    private void addInt(int value) {
        reserve(Integer.BYTES);
        for (int shift = 0; shift < Integer.SIZE; shift += Byte.SIZE) {
            bytes[length++] = (byte) (value >>> shift);
        }
    }

    /** The caller has reserved the room. */
    private void addVarint(int value) {
        for (; value >= 0x80; value >>>= 7) {
            bytes[length++] = (byte) (value | 0x80);
        }
        bytes[length++] = (byte) value;
    }

    private void add(byte[] field) {
        reserve(field.length);
        System.arraycopy(field, 0, bytes, length, field.length);
        length += field.length;
    }

    /** The first reservation is exact, so a plain message is copied only once. */
    private void reserve(long more) {
        long needed = length + more;
        if (needed > Request.MAX_BODY_BYTES) {
            throw new InvalidException("the messages have more than 32 MiB: send fewer or smaller ones");
        }
        if (needed > bytes.length) {
            bytes = Arrays.copyOf(bytes, (int) Math.max(needed, 2L * length));
        }
    }

    private byte[] toArray() {
        return length == bytes.length ? bytes : Arrays.copyOf(bytes, length);
    }
}
