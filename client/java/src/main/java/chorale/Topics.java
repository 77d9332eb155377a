package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.URLEncoder;
import java.text.Normalizer;
import java.util.HexFormat;
import java.util.regex.Pattern;

/** Helps to build the names of topics. */
public final class Topics {
    private static final HexFormat HEX = HexFormat.of().withUpperCase();

    /** Bytes that aren't UTF-8 are decoded as U+FFFD. */
    private static final String FORBIDDEN = "%/*\ufeff\ufffd";

    /** The beginning of a reserved name, and the wildcards of MQTT and NATS. */
    private static final Pattern MISLEADING = Pattern.compile("\\A_|(?<![^.])[#+>]\\z");

    private static final Pattern BEYOND_ASCII = Pattern.compile("\\P{ASCII}+");

    private Topics() {}

    /**
     * Turns a key into one level of a topic's name, as the import from Kafka does for {key}.
     *
     * <p>It percent-encodes what a level can't have, and the percent sign, so different keys get different levels. For
     * example, "eu/7" becomes "eu%2F7". Null becomes "%null", and an empty key "%empty".
     *
     * <p>If the level wouldn't be in NFC, as a new name must, it encodes all but ASCII. It never shortens a key.
     */
    public static String keyLevel(byte[] key) {
        if (key == null) {
            return "%null";
        }
        if (key.length == 0) {
            return "%empty";
        }

        var level = new StringBuilder();
        for (int at = 0; at < key.length;) {
            // In UTF-8, the leading ones count a character's bytes.
            int size = Math.max(1, Integer.numberOfLeadingZeros(~(key[at] << 24)));
            int point = new String(key, at, Math.min(size, key.length - at), UTF_8).codePointAt(0);
            if (Character.isISOControl(point) || FORBIDDEN.indexOf(point) >= 0) {
                level.append(percentEncoded(key[at]));
                at++; // the character's other bytes aren't UTF-8 without this one, so they are encoded too
            } else {
                level.appendCodePoint(point);
                at += size;
            }
        }

        String text = MISLEADING.matcher(level).replaceAll(found -> percentEncoded((byte) found.group().charAt(0)));
        if (Normalizer.isNormalized(text, Normalizer.Form.NFC)) {
            return text;
        }
        return BEYOND_ASCII.matcher(text).replaceAll(found -> URLEncoder.encode(found.group(), UTF_8));
    }

    /** Returns the level for the key's UTF-8. A lone surrogate is an {@link InvalidException}. */
    public static String keyLevel(String key) {
        return keyLevel(key == null ? null : Utf8.encode(key));
    }

    private static String percentEncoded(byte b) {
        return "%" + HEX.toHexDigits(b);
    }
}
