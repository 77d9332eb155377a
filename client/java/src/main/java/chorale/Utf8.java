package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;

/** Strict conversions. Those of {@link String} silently replace what they can't convert. */
final class Utf8 {
    private Utf8() {}

    /** Returns the text, unless it has a lone surrogate. */
    static String check(String text) {
        for (int i = 0; i < text.length();) {
            int point = text.codePointAt(i);
            if (point >= Character.MIN_SURROGATE && point <= Character.MAX_SURROGATE) {
                throw new InvalidException("a string has half of a character at index " + i + ": pass valid Unicode");
            }
            i += Character.charCount(point);
        }
        return text;
    }

    static byte[] encode(String text) {
        return check(text).getBytes(UTF_8);
    }

    static String decode(byte[] bytes) {
        try {
            return UTF_8.newDecoder().decode(ByteBuffer.wrap(bytes)).toString();
        } catch (CharacterCodingException e) {
            throw new InvalidException("the payload or header isn't UTF-8: use its bytes instead");
        }
    }
}
