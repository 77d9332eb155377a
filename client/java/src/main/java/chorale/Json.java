package chorale;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import tools.jackson.core.JacksonException;
import tools.jackson.core.JsonParser;
import tools.jackson.core.JsonToken;
import tools.jackson.core.ObjectReadContext;
import tools.jackson.core.json.JsonFactory;

/** A JSON object of the HTTP API. Nodes leave out empty fields, so a missing field reads as empty, 0 or false. */
record Json(Map<String, Object> fields) {
    private static final JsonFactory FACTORY = new JsonFactory();

    /** Reads the first object. */
    static Json parse(byte[] bytes, int offset, int length) throws IOException {
        try (JsonParser in = FACTORY.createParser(ObjectReadContext.empty(), bytes, offset, length)) {
            if (in.nextToken() != JsonToken.START_OBJECT) {
                throw new IOException("the response doesn't come from Chorale");
            }
            return readObject(in);
        } catch (JacksonException e) {
            throw new IOException("the response is incomplete, or doesn't come from Chorale", e);
        }
    }

    private static Json readObject(JsonParser in) {
        Map<String, Object> fields = new HashMap<>();
        for (String name = in.nextName(); name != null; name = in.nextName()) {
            in.nextToken();
            // As text, a large payload could exceed Jackson's limit on strings.
            fields.put(name, name.endsWith("_base64") ? in.getBinaryValue() : readValue(in));
        }
        return new Json(fields);
    }

    private static Object readValue(JsonParser in) {
        return switch (in.currentToken()) {
            case VALUE_STRING -> in.getString();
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
        return fields.get(name) instanceof Json object ? object : new Json(Map.of());
    }

    <T> List<T> list(String name, Class<T> type) {
        List<T> all = new ArrayList<>();
        if (fields.get(name) instanceof List<?> items) {
            for (Object item : items) {
                all.add(type.cast(item));
            }
        }
        return all;
    }
}
