package chorale;

import com.github.luben.zstd.Zstd;
import java.io.IOException;

/**
 * Calls zstd-jni. Its native code is loaded only when the first packed batch arrives.
 *
 * <p>The JVM prints a warning if a library loads native code that the program hasn't allowed. So the client asks for
 * packed batches only with {@code --enable-native-access}.
 */
final class Decompressor {
    /** The native code can't be loaded, for example because the temporary directory is read-only. */
    private static volatile boolean broken;

    private Decompressor() {}

    /** Returns the library's module, or null if the class path lacks it. */
    private static Module findLibrary() {
        try {
            return Zstd.class.getModule(); // that doesn't initialize the class
        } catch (NoClassDefFoundError e) {
            return null;
        }
    }

    static boolean isUsable() {
        Module library = findLibrary();
        return library != null && library.isNativeAccessEnabled() && !broken;
    }

    /** Writes the content of a zstd frame, which must have the given size, to the start of an array. */
    static void decompress(byte[] bytes, int offset, int length, byte[] content, int size) throws IOException {
        try {
            long found = Zstd.decompressByteArray(content, 0, size, bytes, offset, length);
            Fields.require(found == size, "its zstd frame has a wrong size");
        } catch (LinkageError e) {
            broken = true;
            throw new IOException("zstd-jni can't be loaded, so the client continues without compression", e);
        } catch (RuntimeException e) { // naming ZstdException here would make this class fail without the library
            throw Fields.damaged("zstd says: " + e.getMessage());
        }
    }
}
