package io.github.jetonstore.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.jetonstore.DevNode;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.net.URI;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.tools.Diagnostic;
import javax.tools.DiagnosticCollector;
import javax.tools.JavaCompiler;
import javax.tools.JavaFileObject;
import javax.tools.SimpleJavaFileObject;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/** Tests that the manual's examples work as written. */
class ManualTest {
  private static final Path DOCS = Path.of("../../../docs");
  private static final List<String> PAGES = List.of("clients/java.md", "frameworks/spring.md");
  private static final Pattern BLOCK = Pattern.compile("```java\n(.*?)```", Pattern.DOTALL);

  /** The declarations that the manual's examples assume. */
  private static final String EXAMPLE_TEMPLATE =
      """
      import io.github.jetonstore.*;
      import io.github.jetonstore.spring.*;
      import java.nio.file.Path;
      import java.time.*;
      import java.util.Base64;
      import java.util.List;
      import org.springframework.context.annotation.Bean;
      import org.springframework.data.redis.serializer.*;
      import org.springframework.security.config.Customizer;
      import org.springframework.security.config.annotation.web.builders.HttpSecurity;
      import org.springframework.security.jackson.SecurityJacksonModules;
      import org.springframework.security.oauth2.jwt.*;
      import org.springframework.security.web.SecurityFilterChain;
      import tools.jackson.databind.JacksonModule;
      import tools.jackson.databind.json.JsonMapper;
      class %s { %s }
      """;

  private record Source(String name, String text) {
    JavaFileObject file() {
      return new SimpleJavaFileObject(
          URI.create("string:///" + name + ".java"), JavaFileObject.Kind.SOURCE) {
        @Override
        public CharSequence getCharContent(boolean ignoreEncodingErrors) {
          return text;
        }
      };
    }
  }

  @Test
  @EnabledIfEnvironmentVariable(named = "JETON", matches = ".+")
  void examplesCompileAndTheFirstOneRuns(@TempDir Path classes) throws Exception {
    try (DevNode node = new DevNode()) {
      List<Source> sources = new ArrayList<>();
      for (String page : PAGES) {
        String text = Files.readString(DOCS.resolve(page));
        assertTrue(BLOCK.matcher(text).find(), page + " has no examples");

        Matcher block = BLOCK.matcher(text.replace("127.0.0.1:7401", node.address()));
        while (block.find()) {
          sources.add(source("Example" + sources.size(), block.group(1)));
        }
      }
      assertTrue(sources.size() > 8, "only " + sources.size() + " examples");
      compile(sources, classes);
      assertEquals("the next token has 110 characters\n", run(classes, "First"));
    }
  }

  private static Source source(String name, String text) {
    if (text.startsWith("import ")) {
      return new Source("First", text);
    }
    String body =
        text.startsWith("@") ? text : "void run(Tenant acme) throws Exception { " + text + " }";
    return new Source(name, EXAMPLE_TEMPLATE.formatted(name, body));
  }

  private static void compile(List<Source> sources, Path classes) {
    JavaCompiler compiler = ToolProvider.getSystemJavaCompiler();
    DiagnosticCollector<JavaFileObject> problems = new DiagnosticCollector<>();
    List<String> options = List.of("-d", classes.toString(), "-proc:none");
    List<JavaFileObject> files = sources.stream().map(Source::file).toList();
    boolean compiled = compiler.getTask(null, null, problems, options, null, files).call();
    List<String> errors =
        problems.getDiagnostics().stream()
            .filter(problem -> problem.getKind() == Diagnostic.Kind.ERROR)
            .map(Object::toString)
            .toList();
    assertTrue(compiled, () -> String.join("\n", errors));
  }

  private static String run(Path classes, String name) throws Exception {
    PrintStream console = System.out;
    ByteArrayOutputStream printed = new ByteArrayOutputStream();
    System.setOut(new PrintStream(printed));
    try (URLClassLoader loader = new URLClassLoader(new URL[] {classes.toUri().toURL()})) {
      var main = loader.loadClass(name).getDeclaredMethod("main", String[].class);
      main.setAccessible(true);
      main.invoke(null, (Object) new String[0]);
    } finally {
      System.setOut(console);
    }
    return printed.toString();
  }
}
