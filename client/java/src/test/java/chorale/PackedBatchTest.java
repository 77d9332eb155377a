package chorale;

import static chorale.Frames.ints;
import static chorale.Frames.join;
import static chorale.Frames.record;
import static java.nio.ByteOrder.LITTLE_ENDIAN;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

/** Tests packed batches with a sample whose first message fills a part. */
class PackedBatchTest {
    private static final long LAST_SEQ = (1L << 53) + 1;
    private static final Map<Integer, String> TOPICS = Map.of(1, "t", -1, "u");
    private static final byte[][] RECORDS = {record(1, 9, List.of(), "x".repeat(70_000)), record(-1, 10, List.of(), ""),
            record(1, LAST_SEQ, List.of(new Header("k".getBytes(UTF_8), "v".getBytes(UTF_8))), "last")};

    private static final int COUNT = RECORDS.length;
    private static final byte[] CONTENT = content();

    /** Splits the heads of the records by byte, and adds their bodies in reverse order. */
    private static byte[] content() {
        byte[] content = new byte[36 * COUNT];
        for (int i = COUNT - 1; i >= 0; i--) {
            var head = ByteBuffer.wrap(RECORDS[i]).order(LITTLE_ENDIAN);
            byte[] body = Arrays.copyOfRange(RECORDS[i], 40, head.getInt(0));
            byte[] row = join(Arrays.copyOfRange(RECORDS[i], 8, 32), ints(head.getInt(4), content.length, body.length));
            for (int plane = 0; plane < row.length; plane++) {
                content[plane * COUNT + i] = row[plane];
            }
            content = join(content, body);
        }
        return content;
    }

    /** Returns a zstd frame with one uncompressed block. */
    private static byte[] zstd(byte[] content) {
        byte[] blockHead = Arrays.copyOf(ints(content.length << 3 | 1), 3);
        return join(ints(0xfd2fb528), new byte[] {(byte) 0xa0}, ints(content.length), blockHead, content);
    }

    private static byte[] packed(int count, int size, byte[] zstd) {
        byte[] plain = Frames.batchBody(0, LAST_SEQ, TOPICS, RECORDS);
        byte[] beforeRecords = Arrays.copyOf(plain, plain.length - join(RECORDS).length);
        return Frames.frame(Frames.PACKED, join(beforeRecords, ints(count, size, zstd.length), zstd, new byte[5]));
    }

    /** Returns the sample with one changed byte of the content. */
    private static byte[] changed(int offset, int value) {
        byte[] content = CONTENT.clone();
        content[offset] = (byte) value;
        return packed(COUNT, content.length, zstd(content));
    }

    private static int lastOf(int plane) {
        return plane * COUNT + COUNT - 1;
    }

    private static List<List<Delivery>> decode(byte[] stream) throws IOException {
        var decoder = new FrameDecoder();
        var input = ByteBuffer.wrap(stream);
        List<List<Delivery>> batches = new ArrayList<>();
        while (decoder.next(input) instanceof Frame.Batch batch) {
            batches.add(batch.messages());
        }
        return batches;
    }

    /** The first call must throw, so the program gets no part of the batch. */
    private static void assertDamaged(String problem, byte[] frame) {
        var error = assertThrows(IOException.class, () -> new FrameDecoder().next(ByteBuffer.wrap(frame)));
        assertTrue(error.getMessage().contains(problem), error.getMessage());
    }

    @Test
    void hasTheSameMessagesAsRecordsInSmallParts() throws Exception {
        byte[] plain = Frames.frame(Frames.BATCH, Frames.batchBody(0, LAST_SEQ, TOPICS, RECORDS));
        List<Delivery> all = decode(plain).getFirst();

        byte[] overwriting = changed(CONTENT.length - 1, 'y');
        var parts = decode(join(packed(COUNT, CONTENT.length, zstd(CONTENT)), overwriting, plain));
        assertEquals(List.of(all.subList(0, 1), all.subList(1, 3)), parts.subList(0, 2));
        assertTrue(parts.get(2).getFirst().text().endsWith("xy"));
        assertEquals(all, parts.get(4));
        assertEquals(Frames.position(10), parts.get(1).getFirst().position());
    }

    /** Prints whether a new JVM asks for packed batches, before and after it has got one. */
    static final class Program {
        static void main(String[] args) {
            IO.print(Decompressor.isUsable());
            if (Decompressor.isUsable()) {
                assertThrows(IOException.class, () -> Decompressor.decompress(new byte[9], 0, 9, new byte[1], 1));
                IO.print(" " + Decompressor.isUsable());
            }
        }
    }

    private static String output(String classPath, String... options) throws IOException {
        var command = new ArrayList<>(List.of(System.getProperty("java.home") + "/bin/java", "-cp", classPath));
        command.addAll(List.of(options));
        command.add(Program.class.getName());
        return new String(new ProcessBuilder(command).redirectErrorStream(true).start().getInputStream().readAllBytes(),
                UTF_8);
    }

    @Test
    void asksUnlessZstdIsMissingOrHasFailedToLoad() throws Exception {
        String all = System.getProperty("java.class.path");
        String allow = "--enable-native-access=ALL-UNNAMED";
        assertEquals("true true", output(all, allow));
        assertEquals("true false", output(all, allow, "-DZstdNativePath=/missing"));
        assertEquals("false", output(all.replace("zstd-jni", "missing"), allow));
        assertEquals("true false", output(all, "--illegal-native-access=deny"));
        assertTrue(output(all).startsWith("true"));
    }

    @Test
    void refusesWrongSizes() {
        byte[] zstd = zstd(CONTENT);
        assertDamaged("larger than 32 MiB", packed(COUNT, (32 << 20) + 1, zstd));
        assertDamaged("larger than 32 MiB", packed(COUNT, -1, zstd));
        assertDamaged("larger than its content", packed(COUNT, 36 * COUNT - 1, zstd));
        assertDamaged("number of messages", packed(COUNT + 1, CONTENT.length, zstd));

        assertDamaged("zstd", packed(COUNT, CONTENT.length - 1, zstd));
        assertDamaged("zstd", packed(COUNT, CONTENT.length + 1, zstd));
        assertDamaged("zstd", packed(COUNT, CONTENT.length, Arrays.copyOf(zstd, zstd.length - 1)));
        assertDamaged("zstd", packed(COUNT, CONTENT.length, new byte[20]));
    }

    @Test
    void refusesAllMessagesIfTheLastOneIsMalformed() {
        assertDamaged("seqs don't increase", changed(lastOf(6), 0));
        assertDamaged("unknown topic", changed(lastOf(24), 7));
        assertDamaged("wrong length", changed(lastOf(30), 2)); // the offset is after the content
        assertDamaged("wrong length", changed(lastOf(31), 0x80));
        assertDamaged("wrong length", changed(lastOf(32), 0)); // the body is empty
        assertDamaged("wrong length", changed(36 * COUNT, 3)); // a header is longer than all headers
        assertDamaged("larger than its content", changed(lastOf(32), 200)); // bodies overlap
    }
}
