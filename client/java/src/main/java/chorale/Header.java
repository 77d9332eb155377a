package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;

/** A header of a message. Keys can repeat, and needn't be text. The arrays aren't copied. */
public record Header(byte[] key, byte[] value) {
    @Override
    public boolean equals(Object other) {
        return other instanceof Header h && Arrays.equals(key, h.key) && Arrays.equals(value, h.value);
    }

    @Override
    public int hashCode() {
        return 31 * Arrays.hashCode(key) + Arrays.hashCode(value);
    }

    @Override
    public String toString() {
        return new String(key, UTF_8) + "=" + new String(value, UTF_8);
    }
}
