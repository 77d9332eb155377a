package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** A JSON object of the HTTP API. Nodes leave out empty fields, so a missing field reads as empty, 0 or false. */
record Json(Map<String, Object> fields) {
    private static final JsonFactory FACTORY = new JsonFactory();

    /** Writes the fields of an object. */
    interface Writer {
        void write(JsonGenerator out) throws IOException;
    }

    /** Returns an object, followed by a line break. */
    static byte[] line(Writer writer) {
        var bytes = new ByteArrayOutputStream();
        try (JsonGenerator out = FACTORY.createGenerator(bytes)) {
            out.writeStartObject();
            writer.write(out);
            out.writeEndObject();
            out.writeRaw('\n');
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        return bytes.toByteArray();
    }

    static Json parse(byte[] bytes, int offset, int length) throws IOException {
        try (JsonParser in = FACTORY.createParser(bytes, offset, length)) {
            if (in.nextToken() != JsonToken.START_OBJECT) {
                throw new IOException("the response doesn't come from Chorale");
            }
            return readObject(in);
        }
    }

    private static Json readObject(JsonParser in) throws IOException {
        Map<String, Object> fields = new HashMap<>();
        for (String name = in.nextFieldName(); name != null; name = in.nextFieldName()) {
            in.nextToken();
            // As text, a large payload would exceed Jackson's limit of 20,000,000 characters.
            fields.put(name, name.endsWith("_base64") ? in.getBinaryValue() : readValue(in));
        }
        return new Json(fields);
    }

    private static Object readValue(JsonParser in) throws IOException {
        return switch (in.currentToken()) {
            case VALUE_STRING -> in.getText();
            case VALUE_NUMBER_INT, VALUE_NUMBER_FLOAT -> in.getNumberValue();
            case VALUE_TRUE, VALUE_FALSE -> in.getBooleanValue();
            case START_OBJECT -> readObject(in);
            case START_ARRAY -> {
                List<Object> items = new ArrayList<>();
                while (in.nextToken() != JsonToken.END_ARRAY) {
                    items.add(readValue(in));
                }
                yield items;
            }
            default -> null;
        };
    }

    boolean has(String name) {
        return fields.get(name) != null;
    }

    String text(String name) {
        return fields.get(name) instanceof String text ? text : "";
    }

    long number(String name) {
        return fields.get(name) instanceof Number number ? number.longValue() : 0;
    }

    Duration seconds(String name) {
        return Duration.ofNanos(fields.get(name) instanceof Number number ? (long) (number.doubleValue() * 1e9) : 0);
    }

    boolean flag(String name) {
        return Boolean.TRUE.equals(fields.get(name));
    }

    /** Returns a field that comes as text if it is UTF-8, and under another name in base64 otherwise. */
    byte[] bytes(String name, String base64Name) {
        return fields.get(base64Name) instanceof byte[] bytes ? bytes : text(name).getBytes(UTF_8);
    }

    Json object(String name) {
        return (Json) fields.get(name);
    }

    <T> List<T> list(String name, Class<T> type) {
        return fields.get(name) instanceof List<?> items ? items.stream().map(type::cast).toList() : List.of();
    }
}
