import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.eclipse.jdt.core.ToolFactory;
import org.eclipse.jdt.core.formatter.CodeFormatter;
import org.eclipse.jface.text.Document;
import org.eclipse.text.edits.TextEdit;

/**
 * Runs Eclipse's formatter for make lint and make format. The arguments are --check or --write, and the files. Like
 * gofmt, it keeps the author's line breaks.
 */
final class Format {
    private static final Map<String, String> STYLE = Map.ofEntries(
            Map.entry("tabulation.char", "space"),
            Map.entry("lineSplit", "120"),
            Map.entry("join_wrapped_lines", "false"),
            Map.entry("alignment_for_assignment", "16"), // wrap where necessary
            Map.entry("alignment_for_superinterfaces_in_record_declaration", "16"),
            Map.entry("alignment_for_switch_case_with_arrow", "20"), // the same, with one level of indentation
            Map.entry("indent_switchstatements_compare_to_switch", "true"),
            Map.entry("insert_space_after_opening_brace_in_array_initializer", "do not insert"),
            Map.entry("insert_space_before_opening_brace_in_array_initializer", "insert"),
            Map.entry("insert_space_before_closing_brace_in_array_initializer", "do not insert"),
            Map.entry("keep_code_block_on_one_line", "one_line_if_empty"),
            Map.entry("keep_lambda_body_block_on_one_line", "one_line_if_empty"),
            Map.entry("keep_method_body_on_one_line", "one_line_if_empty"),
            Map.entry("keep_record_declaration_on_one_line", "one_line_if_empty"),
            Map.entry("keep_type_declaration_on_one_line", "one_line_if_empty"));

    public static void main(String[] args) throws Exception {
        Map<String, String> options = new HashMap<>(Map.of("org.eclipse.jdt.core.compiler.source", "25"));
        STYLE.forEach((name, value) -> options.put("org.eclipse.jdt.core.formatter." + name, value));
        CodeFormatter formatter = ToolFactory.createCodeFormatter(options, ToolFactory.M_FORMAT_EXISTING);

        boolean failed = false;
        for (String file : List.of(args).subList(1, args.length)) {
            String source = Files.readString(Path.of(file));
            TextEdit edit = formatter.format(CodeFormatter.K_COMPILATION_UNIT, source, 0, source.length(), 0, "\n");
            if (edit == null) {
                throw new IllegalArgumentException(file + " can't be parsed");
            }

            var formatted = new Document(source);
            edit.apply(formatted);
            if (formatted.get().equals(source)) {
                continue;
            }

            if (args[0].equals("--write")) {
                Files.writeString(Path.of(file), formatted.get());
            } else {
                System.err.println(file + " isn't formatted: run make format");
                failed = true;
            }
        }
        System.exit(failed ? 1 : 0);
    }
}
