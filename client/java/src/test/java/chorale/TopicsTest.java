package chorale;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HexFormat;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Tests keyLevel with the table that all four clients share. */
class TopicsTest {
    @Test
    void keysGetTheLevelsOfTheTable() throws IOException {
        List<String> lines = Files.readAllLines(Path.of("../testdata/key-levels.tsv"));
        List<String[]> rows = lines.stream().filter(l -> !l.startsWith("#")).map(l -> l.split("\t")).toList();
        assertFalse(rows.isEmpty());
        for (String[] row : rows) {
            byte[] key = row[1].equals("null") ? null : HexFormat.of().parseHex(row[1]);
            assertEquals(row[2], Topics.keyLevel(key), row[0]);
        }
    }

    @Test
    void textStandsForItsUtf8() {
        assertEquals("\u00eb%2F%C2%80", Topics.keyLevel("\u00eb/\u0080"));
        assertEquals("%null", Topics.keyLevel((String) null));
        assertThrows(InvalidException.class, () -> Topics.keyLevel("\ud83d"));
    }
}
