package chorale;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Runs the code of the README in order, and compares its output with the comments that begin with "prints". */
@EnabledIfEnvironmentVariable(named = "TEST_NODES", matches = ".+")
@Timeout(300)
class ReadmeTest {
    /** The first block is a whole program. The others are classes, or statements that use a client. */
    private static final String PROGRAM = """
            import static org.junit.jupiter.api.Assertions.*;
            import java.lang.reflect.Proxy;
            import org.junit.jupiter.api.*;
            %s
            void main() throws Exception {
                hello();
                new OrdersTest().paysAfterAConflict();
                try (var cluster = FailoverTest.cluster) {
                    new FailoverTest().paysWithoutTheLeader();
                }
                Orders.pay(Client.dial("localhost:7071"), "shop/orders/7");
                try (Client client = Client.dial("localhost:7071")) {
                    {%s}
                }
            }
            """;

    private static List<String> find(String pattern, String text) {
        return Pattern.compile(pattern).matcher(text).results().map(match -> match.group(1)).toList();
    }

    @Test
    void printsWhatItSays(@TempDir Path dir) throws Exception {
        String readme = Files.readString(Path.of("README.md"));
        List<String> blocks = find("(?s)```java\n(.*?)```", readme);
        var byIsClass = blocks.stream().skip(1).collect(Collectors.partitioningBy(block -> block.contains("class ")));
        String members = blocks.getFirst().replace("main()", "hello()") + String.join("", byIsClass.get(true));
        String source = PROGRAM.formatted(members, String.join("} {", byIsClass.get(false)))
                .replace("localhost:7071", System.getenv("TEST_PLAIN_NODE"))
                .replaceAll("n\\d.example.org:7071", RealCluster.options().addresses.get(0));

        String classPath = dir + ":" + System.getProperty("java.class.path");
        Path file = Files.writeString(dir.resolve("Readme.java"), source);
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, "-cp", classPath, file.toString()));

        Path output = dir.resolve("output");
        Path errors = dir.resolve("errors");
        Process java = new ProcessBuilder("java", "-XX:TieredStopAtLevel=1", "-cp", classPath, "Readme")
                .directory(dir.toFile()).redirectOutput(output.toFile()).redirectError(errors.toFile()).start();
        try {
            assertEquals(0, java.waitFor(), Files.readString(errors));
        } finally {
            java.destroyForcibly();
        }
        assertEquals(find("// prints (.*)", readme), Files.readAllLines(output));
    }
}
