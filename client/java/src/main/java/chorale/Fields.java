package chorale;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.Arrays;

/**
 * Reads little-endian fields from an array, and throws if one doesn't fit. A {@link ByteBuffer} could do that too,
 * but its many layers of calls are slow until the JIT compiler has inlined them, and a recovery is often the first
 * thing that a program does.
 */
final class Fields {
    final byte[] bytes;
    private final int limit;
    private int end;
    int offset;

    Fields(byte[] bytes) {
        this(bytes, bytes.length);
    }

    Fields(byte[] bytes, int end) {
        this.bytes = bytes;
        limit = end;
        this.end = end;
    }

    /** Continues at another place, and reads no more than the length there. */
    void select(int start, int length) throws IOException {
        require(start >= 0 && length >= 0 && length <= limit - start, "a field has a wrong length");
        offset = start;
        end = start + length;
    }

    int remaining() {
        return end - offset;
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

    static void require(boolean valid, String problem) throws IOException {
        if (!valid) {
            throw damaged(problem);
        }
    }

    static IOException damaged(String problem) {
        return new IOException("a frame is damaged (" + problem + "): if that repeats, check the proxies on the way");
    }
}
