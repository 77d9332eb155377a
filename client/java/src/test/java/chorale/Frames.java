package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.zip.CRC32;
import java.util.zip.CRC32C;

/** Encodes frames as a node does. */
final class Frames {
    static final int EVENT = 1;
    static final int BATCH = 2;
    static final int PACKED = 4;

    private Frames() {}

    /** Returns the time of a message. Neighbors such as 100 and 101 share it. */
    static Instant time(long seq) {
        return Instant.parse("2026-01-31T09:00:00.123456789Z").plusNanos(seq / 2);
    }

    static String position(long seq) {
        String text = "chorale1:cluster=c&seq=" + seq + "&epoch=1";
        var crc = new CRC32C();
        crc.update(text.getBytes(UTF_8));
        return "%s&sum=%08x".formatted(text, crc.getValue());
    }

    /** Returns an event. In the JSON, a single quote stands for a double one. */
    static byte[] event(String json) {
        return frame(EVENT, json.replace('\'', '"').getBytes(UTF_8));
    }

    /** Returns a batch of empty messages in the topic t. */
    static byte[] messages(long... seqs) {
        byte[][] records = Arrays.stream(seqs).mapToObj(seq -> record(1, seq, List.of(), "")).toArray(byte[][]::new);
        return frame(BATCH, batchBody(0, seqs[seqs.length - 1], Map.of(1, "t"), records));
    }

    static byte[] batchBody(int flags, long lastSeq, Map<Integer, String> topics, byte[]... records) {
        byte[] position = position(lastSeq).getBytes(UTF_8);
        byte[] ids = ints(topics.keySet().stream().mapToInt(id -> id).toArray());
        byte[] names = String.join("", topics.values().stream().map(name -> name + "\n").toList()).getBytes(UTF_8);
        byte[] appeared = new byte[(flags & 2) == 0 ? 0 : records.length];

        byte[] counts = ints(flags, records.length, position.length, topics.size(), names.length);
        return join(counts, position, ids, names, appeared, join(records));
    }

    /** Returns a padded record. Its prev is one less than its seq, and its own checksums are 0. */
    static byte[] record(int topic, long seq, List<Header> headers, String payload) {
        var encoded = new ByteArrayOutputStream();
        headers.forEach(header -> encoded.writeBytes(join(withLength(header.key()), withLength(header.value()))));
        byte[] body = join(withLength(encoded.toByteArray()), payload.getBytes(UTF_8));

        int size = 40 + body.length;
        long nanos = time(seq).getEpochSecond() * 1_000_000_000 + time(seq).getNano();
        ByteBuffer out = ByteBuffer.allocate((size + 7) / 8 * 8).order(ByteOrder.LITTLE_ENDIAN);
        return out.putInt(size).putInt(topic).putLong(seq).putLong(seq - 1).putLong(nanos).putLong(0).put(body).array();
    }

    static byte[] frame(int kind, byte[] body) {
        return join(head(body.length, kind, checksum(body)), body);
    }

    static byte[] head(int length, int kind, int bodyChecksum) {
        byte[] fields = ints(length, kind, bodyChecksum);
        return join(fields, ints(checksum(fields)));
    }

    static byte[] join(byte[]... parts) {
        var all = new ByteArrayOutputStream();
        Arrays.stream(parts).forEach(all::writeBytes);
        return all.toByteArray();
    }

    private static byte[] withLength(byte[] bytes) {
        var out = new ByteArrayOutputStream();
        int rest = bytes.length;
        for (; rest >= 0x80; rest >>= 7) {
            out.write(rest | 0x80);
        }
        out.write(rest);
        return join(out.toByteArray(), bytes);
    }

    static byte[] ints(int... values) {
        ByteBuffer out = ByteBuffer.allocate(4 * values.length).order(ByteOrder.LITTLE_ENDIAN);
        Arrays.stream(values).forEach(out::putInt);
        return out.array();
    }

    private static int checksum(byte[] bytes) {
        var crc = new CRC32();
        crc.update(bytes);
        return (int) crc.getValue();
    }
}
