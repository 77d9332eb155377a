package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.URLDecoder;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.zip.CRC32C;

/** Changes the text of positions, and makes sure that a subscription that opens can also resume. */
final class Positions {
    // All clients have these limits.
    private static final int MAX_FILTERS = 10_000;
    private static final int MAX_FILTER_BYTES = 1 << 20;

    /** A position that has only a checksum of its filters, and the filters that were taken out of it. */
    record Split(String text, List<String> filters) {}

    private Positions() {}

    /**
     * Takes the filters out of a position. The clients for Go and Python and the command save positions with all their
     * filters, which a URL would encode a second time. A damaged position stays as it is, so that the node refuses it.
     */
    static Split split(String position) {
        String text = position.split("&sum=", 2)[0];
        if (!text.contains("&filter=") || !position.equals(withChecksum(text))) {
            return new Split(position, List.of());
        }

        List<String> filters = Arrays.stream(text.split("&")).filter(field -> field.startsWith("filter="))
                .map(field -> URLDecoder.decode(field.substring("filter=".length()), UTF_8)).toList();
        String rest = text.replaceAll("&filter=[^&]*", "");
        return new Split(withChecksum(rest + "&filters=" + crc32c(String.join("\n", filters))), filters);
    }

    /** Reports whether {@link #withSeq} can change a position. */
    static boolean hasSeq(String position) {
        int field = position.indexOf("&seq=");
        return field >= 0 && field < position.lastIndexOf("&sum=");
    }

    /** Returns the position after a message, given that of its batch. They differ only in the seq and the checksum. */
    static String withSeq(String position, long seq) {
        int digits = position.indexOf("&seq=") + "&seq=".length();
        String laterFields = position.substring(position.indexOf('&', digits), position.lastIndexOf("&sum="));
        return withChecksum(position.substring(0, digits) + seq + laterFields);
    }

    /** Refuses filters that are too large for a subscription. */
    static void checkSize(List<?> filters) {
        long size = filters.stream().mapToLong(filter -> filter.toString().getBytes(UTF_8).length).sum();
        if (filters.size() > MAX_FILTERS || size > MAX_FILTER_BYTES) {
            throw new InvalidException(("there are %d filters with %d bytes, but a subscription can have at most "
                    + "10,000 filters with 1 MiB in total: use wildcards, or several subscriptions")
                    .formatted(filters.size(), size));
        }
    }

    private static String withChecksum(String text) {
        return text + "&sum=" + crc32c(text);
    }

    private static String crc32c(String text) {
        var crc = new CRC32C();
        crc.update(text.getBytes(UTF_8));
        return HexFormat.of().toHexDigits((int) crc.getValue());
    }
}
