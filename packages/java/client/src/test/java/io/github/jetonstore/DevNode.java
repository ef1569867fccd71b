package io.github.jetonstore;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * A node for development, of the binary that the environment variable JETON names. It ends with its
 * standard input, so none outlives the tests.
 */
public final class DevNode implements AutoCloseable {
  private static final Pattern SERVES = Pattern.compile("One node serves at ([0-9.:]+);");

  private final Process process;
  private final String address;

  public DevNode() throws IOException {
    ProcessBuilder command =
        new ProcessBuilder(System.getenv("JETON"), "dev", "--listen", "127.0.0.1:0")
            .redirectErrorStream(true);
    command.environment().keySet().removeIf(name -> name.startsWith("JETON"));
    command.environment().put("JETON_ENDS_WITH_STDIN", "1");
    process = command.start();
    BufferedReader output = new BufferedReader(new InputStreamReader(process.getInputStream()));
    address = find(output);
    Thread drain = new Thread(() -> output.lines().forEach(line -> {}), "output of jeton dev");
    drain.setDaemon(true);
    drain.start();
  }

  private static String find(BufferedReader output) throws IOException {
    StringBuilder said = new StringBuilder();
    for (String line = output.readLine(); line != null; line = output.readLine()) {
      Matcher serves = SERVES.matcher(line);
      if (serves.find()) {
        return serves.group(1);
      }
      said.append(line).append('\n');
    }
    throw new IOException("jeton dev ended:\n" + said);
  }

  /** Its address, where the tenant is called {@code default}. */
  public String address() {
    return address;
  }

  /** Lets the node stand still for so long, and returns at once. */
  public void freeze(int seconds) throws IOException {
    String script = "kill -STOP $0; echo; sleep " + seconds + "; kill -CONT $0";
    new ProcessBuilder("sh", "-c", script, "" + process.pid()).start().getInputStream().read();
  }

  @Override
  public void close() throws IOException {
    process.destroy();
    try {
      process.waitFor();
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }
}
