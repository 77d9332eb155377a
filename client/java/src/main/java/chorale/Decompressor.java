package chorale;

import com.github.luben.zstd.Zstd;
import java.io.IOException;

/** Calls zstd-jni. Its native code is loaded only when the first packed batch arrives. */
final class Decompressor {
    /** The native code can't be loaded, because the temporary directory is read-only, or access is denied. */
    private static volatile boolean broken;

    private Decompressor() {}

    static boolean isUsable() {
        try {
            return Zstd.class.getModule() != null && !broken; // that doesn't initialize the class
        } catch (NoClassDefFoundError e) {
            return false;
        }
    }

    /** Writes the content of a zstd frame, which must have the given size, to the start of an array. */
    static void decompress(byte[] bytes, int offset, int length, byte[] content, int size) throws IOException {
        try {
            long found = Zstd.decompressByteArray(content, 0, size, bytes, offset, length);
            Fields.require(found == size, "its zstd frame has a wrong size");
        } catch (LinkageError | IllegalCallerException e) {
            broken = true;
            throw new IOException("zstd-jni can't be loaded, so the client continues without compression", e);
        } catch (RuntimeException e) { // naming ZstdException here would make this class fail without the library
            throw Fields.damaged("zstd says: " + e.getMessage());
        }
    }
}
