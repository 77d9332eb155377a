package chorale;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpHeaders;
import java.net.http.HttpResponse;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;

/** Tests a response without a connection. */
class ResponseTest {
    private record Info(int statusCode, HttpHeaders headers, HttpClient.Version version)
            implements HttpResponse.ResponseInfo {}

    @Test
    void aBacklogIsNoSignOfLife() {
        var heard = new AtomicInteger();
        var info = new Info(200, null, HttpClient.Version.HTTP_1_1);
        var node = URI.create("http://node");

        try (var response = new Response(node, info, new Scope("closed"), Cluster.FOREVER, heard::incrementAndGet)) {
            for (int i = 0; i < 3; i++) {
                response.onNext(List.of(ByteBuffer.allocate(1)));
            }
        }
        assertEquals(1, heard.get());
    }

    @Test
    void theLargestPayloadCanBeParsed() throws IOException {
        byte[] payload = new byte[16 << 20];
        Arrays.fill(payload, (byte) 'x');
        byte[] binary = Json.line(out -> out.writeBinaryField("payload_base64", payload));
        byte[] text = Json.line(out -> out.writeStringField("payload", "x".repeat(payload.length)));

        for (byte[] line : List.of(binary, text)) {
            assertArrayEquals(payload, Json.parse(line, 0, line.length).bytes("payload", "payload_base64"));
        }
    }
}
