package chorale;

import static chorale.Frames.BATCH;
import static chorale.Frames.batchBody;
import static chorale.Frames.frame;
import static chorale.Frames.record;
import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.junit.jupiter.api.Test;

/** Tests the decoder with a sample stream, which has each field of the format. */
class FrameDecoderTest {
    private static final int CLEAR_TOPICS = 1;
    private static final int APPEARED = 2;
    private static final int LARGEST_ID = 0xffffffff;
    private static final long LARGE_SEQ = (1L << 53) + 1;

    private static final List<Header> NONE = List.of();
    /** One key isn't UTF-8, and the length of one value takes two bytes. */
    private static final List<Header> HEADERS = List.of(new Header(new byte[] {-1}, new byte[0]),
            new Header("key".getBytes(UTF_8), new byte[130]));

    private static final byte[] FIRST_BODY = batchBody(0, 100, Map.of(1, "a/é", LARGEST_ID, "b"),
            record(1, 9, NONE, ""), record(LARGEST_ID, 10, HEADERS, "ten"), record(1, 100, NONE, "7 bytes"));

    private static final List<byte[]> SAMPLE = List.of(
            Frames.event("{'event':'opened'}\n"),
            frame(BATCH, FIRST_BODY),
            Frames.event("{'event':'expired'}"),
            frame(BATCH, batchBody(APPEARED, 101, Map.of(), record(LARGEST_ID, 101, NONE, "known topic"))),
            frame(BATCH, batchBody(CLEAR_TOPICS, LARGE_SEQ, Map.of(1, "c"), record(1, LARGE_SEQ, NONE, "reused ID"))));
    private static final byte[] STREAM = Frames.join(SAMPLE.toArray(byte[][]::new));

    private static final List<Frame> DECODED = List.of(
            notice("opened"),
            batch(message(9, "a/é", NONE, ""), message(10, "b", HEADERS, "ten"), message(100, "a/é", NONE, "7 bytes")),
            notice("expired"),
            batch(message(101, "b", NONE, "known topic")),
            batch(message(LARGE_SEQ, "c", NONE, "reused ID")));

    private static Frame notice(String event) {
        return new Frame.Notice(new Json(Map.of("event", event)));
    }

    private static Frame batch(Delivery... messages) {
        return new Frame.Batch(List.of(messages));
    }

    private static Delivery message(long seq, String topic, List<Header> headers, String payload) {
        return new Delivery(seq, seq - 1, Frames.time(seq), topic, headers, payload.getBytes(UTF_8), "");
    }

    /** Passes the chunks to a new decoder, and adds its frames to the list. Returns the list. */
    private static List<Frame> decode(List<Frame> frames, byte[]... chunks) throws IOException {
        var decoder = new FrameDecoder();
        for (byte[] chunk : chunks) {
            ByteBuffer input = ByteBuffer.wrap(chunk).asReadOnlyBuffer(); // like those of the HTTP client
            for (Frame frame = decoder.next(input); frame != null; frame = decoder.next(input)) {
                frames.add(frame);
            }
        }
        return frames;
    }

    /** Returns the decoded frames that lie wholly within the first bytes of the sample. */
    private static List<Frame> framesWithin(int bytes) {
        int count = 0;
        for (int end = 0; count < SAMPLE.size() && end + SAMPLE.get(count).length <= bytes; count++) {
            end += SAMPLE.get(count).length;
        }
        return DECODED.subList(0, count);
    }

    private static void assertDamaged(String problem, byte[]... chunks) {
        var error = assertThrows(IOException.class, () -> decode(new ArrayList<>(), chunks));
        assertTrue(error.getMessage().contains(problem), error.getMessage());
    }

    /** Returns the first batch with one changed byte, but with valid checksums. */
    private static byte[] firstBatchWith(int offset, int value) {
        byte[] body = FIRST_BODY.clone();
        body[offset] = (byte) value;
        return frame(BATCH, body);
    }

    @Test
    void decodesAtEverySplitAndOnlyWholeFramesOfATruncatedStream() throws Exception {
        for (int split = 0; split <= STREAM.length; split++) {
            byte[] before = Arrays.copyOf(STREAM, split);
            byte[] after = Arrays.copyOfRange(STREAM, split, STREAM.length);
            assertEquals(framesWithin(split), decode(new ArrayList<>(), before), "cut at " + split);
            assertEquals(DECODED, decode(new ArrayList<>(), before, after), "split at " + split);
        }
    }

    @Test
    void decodesSingleBytes() throws Exception {
        byte[][] chunks = new byte[STREAM.length][];
        Arrays.setAll(chunks, i -> new byte[] {STREAM[i]});
        assertEquals(DECODED, decode(new ArrayList<>(), chunks));
    }

    @Test
    void decodesFramesOfVeryDifferentSizes() throws Exception {
        List<byte[]> frames = new ArrayList<>();
        List<Frame> expected = new ArrayList<>();
        for (int size : List.of(1, 60 << 10, 2, 1 << 20, 3, 90 << 10, 100 << 10)) {
            String payload = String.valueOf(frames.size()).repeat(size);
            frames.add(frame(BATCH, batchBody(0, size, Map.of(1, "t"), record(1, size, NONE, payload))));
            expected.add(batch(message(size, "t", NONE, payload)));
        }
        assertEquals(expected, decode(new ArrayList<>(), frames.toArray(byte[][]::new)));
    }

    @Test
    void eachMessageHasItsOwnPosition() throws Exception {
        var batch = (Frame.Batch) decode(new ArrayList<>(), STREAM).get(1);
        assertEquals(List.of(Frames.position(9), Frames.position(10), Frames.position(100)),
                batch.messages().stream().map(Delivery::position).toList());

        for (long seq = 0; seq < 100; seq++) { // some of their checksums begin with 0
            assertEquals(Frames.position(seq), Positions.withSeq(Frames.position(100), seq));
        }
    }

    @Test
    void refusesEveryDamagedBitAndReturnsNothingOfItsFrame() {
        for (int bit = 0; bit < 8 * STREAM.length; bit++) {
            byte[] damaged = STREAM.clone();
            damaged[bit / 8] ^= (byte) (1 << bit % 8);

            List<Frame> frames = new ArrayList<>();
            assertThrows(IOException.class, () -> decode(frames, damaged), "bit " + bit);
            assertEquals(framesWithin(bit / 8), frames, "bit " + bit);
        }
    }

    @Test
    void refusesAnInvalidHeadWithoutWaitingForTheBody() throws Exception {
        assertNull(new FrameDecoder().next(ByteBuffer.wrap(Frames.head(32 << 20, BATCH, 0))));
        assertDamaged("longer than 32 MiB", Frames.head((32 << 20) + 1, BATCH, 0));
        assertDamaged("longer than 32 MiB", Frames.head(0xffffffff, BATCH, 0));
        assertDamaged("kind is unknown", Frames.head(1, 3, 0));
    }

    @Test
    void refusesUnknownFlags() {
        for (int bit = 2; bit < Integer.SIZE; bit++) {
            byte[] body = batchBody(1 << bit, 1, Map.of(1, "t"), record(1, 1, NONE, ""));
            assertDamaged("unknown flags", frame(BATCH, body));
        }
    }

    @Test
    void forgetsTopicsWhenTheNodeSaysSo() {
        byte[] cleared = frame(BATCH, batchBody(CLEAR_TOPICS, 101, Map.of(), record(1, 101, NONE, "")));
        assertDamaged("unknown topic", frame(BATCH, FIRST_BODY), cleared);
    }

    @Test
    void refusesAnInconsistentBatchWithValidChecksums() {
        int messageCount = 4;
        assertDamaged("number of messages", firstBatchWith(messageCount, 2));
        assertDamaged("number of messages", firstBatchWith(messageCount, 4));
        assertDamaged("number of messages", frame(BATCH, batchBody(0, 1, Map.of())));

        String text = new String(FIRST_BODY, ISO_8859_1);
        assertDamaged("position is invalid", firstBatchWith(text.indexOf("&seq="), 'x'));
        assertDamaged("position is invalid", firstBatchWith(text.indexOf("&sum="), 'x'));
        assertDamaged("more topic IDs than names", firstBatchWith(text.indexOf("b\n") + 1, 'x'));
        assertDamaged("more topic names than IDs", firstBatchWith(text.indexOf("a/") + 1, '\n'));

        int lastRecord = FIRST_BODY.length - 48;
        assertDamaged("wrong length", firstBatchWith(lastRecord, 40));
        assertDamaged("wrong length", firstBatchWith(lastRecord, 49));
        assertDamaged("wrong length", firstBatchWith(lastRecord + 40, 8)); // the headers overrun the record

        for (int length = 0; length < FIRST_BODY.length; length++) {
            assertDamaged("damaged", frame(BATCH, Arrays.copyOf(FIRST_BODY, length)));
        }
    }

    /** Any other exception, or a huge allocation, would reach the program instead of causing a resume. */
    @Test
    void randomChangesWithValidChecksumsCauseOnlyIoExceptions() {
        var random = new Random(1);
        for (int round = 0; round < 50_000; round++) {
            byte[] body = FIRST_BODY.clone();
            for (int changes = 1 + random.nextInt(4); changes > 0; changes--) {
                int start = random.nextInt(body.length);
                int end = Math.min(start + 1 + random.nextInt(6), body.length);
                Arrays.fill(body, start, end, (byte) random.nextInt());
            }

            try {
                var batch = (Frame.Batch) new FrameDecoder().next(ByteBuffer.wrap(frame(BATCH, body)));
                batch.messages().forEach(Delivery::position);
                assertEquals(3, batch.messages().size());
            } catch (IOException e) {
                assertTrue(e.getMessage().contains("damaged"), e.getMessage());
            }
        }
    }
}
