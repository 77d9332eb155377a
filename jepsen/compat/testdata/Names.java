import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.source.util.JavacTask;
import java.io.File;
import java.util.List;
import java.util.Locale;
import javax.lang.model.element.Element;
import javax.lang.model.element.ElementKind;
import javax.lang.model.element.ExecutableElement;
import javax.lang.model.element.Modifier;
import javax.lang.model.element.TypeElement;
import javax.tools.ToolProvider;

/**
 * Prints the public API of the Java client, one fact per line. Its argument is the folder of the client. It reads only
 * declarations, and ignores the compiler's errors, so it doesn't need the client's libraries.
 */
final class Names {
    /** Every object has them, so a class can drop its own. */
    private static final List<String> OF_OBJECT = List.of("equals(java.lang.Object)", "hashCode()", "toString()");

    public static void main(String[] args) {
        File[] sources = new File(args[0], "src/main/java/chorale").listFiles();
        var compiler = ToolProvider.getSystemJavaCompiler();
        var files = compiler.getStandardFileManager(null, null, UTF_8).getJavaFileObjects(sources);
        var task = (JavacTask) compiler.getTask(null, null, error -> {}, List.of("-proc:none"), null, files);

        task.getElements().getPackageElement("chorale").getEnclosedElements().forEach(Names::print);
    }

    private static void print(Element element) {
        boolean isRedundant = element.getKind() == ElementKind.RECORD_COMPONENT // it has an accessor
                || OF_OBJECT.contains(element.toString());
        if (isRedundant || !element.getModifiers().contains(Modifier.PUBLIC)) {
            return;
        }
        if (element instanceof TypeElement type) {
            System.out.println(type + " " + type.getKind().name().toLowerCase(Locale.ROOT));
            if (type.getKind() == ElementKind.CLASS && !type.getSuperclass().toString().equals("java.lang.Object")) {
                System.out.println(type + " is a " + type.getSuperclass());
            }
            type.getInterfaces().forEach(other -> System.out.println(type + " is a " + other));
            type.getEnclosedElements().forEach(Names::print);
            return;
        }

        String name = element.getEnclosingElement() + "." + element;
        String scope = element.getModifiers().contains(Modifier.STATIC) ? " static " : " ";
        if (element instanceof ExecutableElement method) {
            String checked = method.getThrownTypes().isEmpty() ? "" : " throws " + method.getThrownTypes();
            System.out.println(name + scope + method.getReturnType() + checked);
        } else {
            System.out.println(name + scope + element.asType());
        }
    }
}
