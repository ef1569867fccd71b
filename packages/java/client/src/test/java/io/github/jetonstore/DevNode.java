package io.github.jetonstore;

import java.io.IOException;
import java.util.List;

/** One node with temporary data and the tenant {@code default}. */
public final class DevNode implements AutoCloseable {
  private final DevProcess process;

  /** Starts the node, and waits until it is ready. */
  public DevNode() throws IOException {
    process = new DevProcess(List.of());
  }

  /** Returns the node's client address. */
  public String address() {
    return process.nodes().get(0).text("address");
  }

  /** Pauses the node with SIGSTOP, and resumes it in the background after the given time. */
  public void freeze(int seconds) throws IOException {
    // The script prints a line after sending SIGSTOP, and the read below waits for that line.
    String script = "kill -STOP $0; echo; sleep " + seconds + "; kill -CONT $0";
    String pid = String.valueOf(process.nodes().get(0).number("pid"));
    new ProcessBuilder("sh", "-c", script, pid).start().getInputStream().read();
  }

  @Override
  public void close() throws IOException {
    process.close();
  }
}
