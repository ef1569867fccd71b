package io.github.jetonstore;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;

/** Three nodes on loopback, with temporary data and the tenant {@code acme}. */
public final class Cluster implements AutoCloseable {
  private final DevProcess process;
  private final List<String> endpoints = new ArrayList<>();

  /** Starts the nodes, and waits until they are ready. */
  public Cluster() throws IOException, InterruptedException {
    this(Map.of());
  }

  /** Starts the nodes with additional settings, named like their environment variables. */
  public Cluster(Map<String, String> settings) throws IOException, InterruptedException {
    List<String> flags = new ArrayList<>(List.of("--nodes=3"));
    for (Map.Entry<String, String> setting : settings.entrySet()) {
      String key = setting.getKey().replaceFirst("^JETON_", "").toLowerCase(Locale.ROOT);
      flags.add("--set=" + key + "=" + setting.getValue());
    }

    process = new DevProcess(flags);
    process.nodes().forEach(node -> endpoints.add(node.text("address")));
    ProcessBuilder builder = DevProcess.jeton("tenant", "create", "acme", "--rotations-per-s=0");
    builder.command().addAll(List.of("--timeout=60s", "--endpoint=" + endpoints.get(0)));
    Process createTenant = builder.start();
    if (createTenant.waitFor() != 0) {
      process.close();
      throw DevProcess.failure(createTenant);
    }
  }

  /** Returns the client addresses of the running nodes. */
  public List<String> endpoints() {
    return List.copyOf(endpoints);
  }

  /** Waits until a majority agrees on a leader, and returns the leader's address. */
  public String leader() {
    return process.control("leader").text("leader");
  }

  /** Kills a node with SIGKILL, and waits until it has exited. */
  public void kill(String address) {
    process.control("kill " + address);
    endpoints.remove(address);
  }

  @Override
  public void close() throws IOException {
    process.close();
  }
}
