package org.apache.curator.test;

import java.io.File;
import java.io.FileWriter;
import java.io.IOException;
import java.net.Socket;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.apache.zookeeper.server.quorum.QuorumPeerConfig;

/**
 * Shadows the class through which TestingServer and TestingCluster start each server, and starts a process instead.
 * The variable SERVER_COMMAND has one word on each line. The server writes into the log of this JVM.
 */
public class ZooKeeperServerEmbeddedAdapter implements ZooKeeperMainFace {
    public static final AtomicInteger STARTS = new AtomicInteger();
    private static final int SECONDS_MAX = 60;
    private static final int KILLED = 128 + 9;

    private int port;
    private Process process;
    private CompletableFuture<Void> end;
    private volatile int expectedCode = -1;

    @Override
    public void start(QuorumPeerConfigBuilder builder) {
        try {
            Properties config = builder.buildProperties();
            int unusedPort = 20000 + STARTS.incrementAndGet();
            config.replace("clientPort", "0", String.valueOf(unusedPort));
            port = Integer.parseInt(config.getProperty("clientPort"));
            List<String> addresses = memberPorts(config);
            if (Set.copyOf(addresses).size() < addresses.size()) {
                throw new IOException("Curator has drawn the same random port twice");
            }
            spawn(config);
            // Members start one after the other, so the first cannot wait for a quorum.
            awaitAnswer(addresses.isEmpty() ? "Mode: " : "\n");
        } catch (Exception error) {
            kill();
            throw new FailedServerStartException(error);
        }
    }

    private static List<String> memberPorts(Properties config) {
        return config.stringPropertyNames().stream()
                .filter(key -> key.startsWith("server."))
                .flatMap(key -> Stream.of(config.getProperty(key).split("[:;]")))
                .filter(part -> part.matches("\\d+"))
                .toList();
    }

    private void spawn(Properties config) throws IOException {
        config.put("admin.enableServer", "false");
        config.put("4lw.commands.whitelist", "*");
        // The tests set this in a static field of what they take for the server.
        config.putIfAbsent("reconfigEnabled", String.valueOf(QuorumPeerConfig.isReconfigEnabled()));
        File file = File.createTempFile("zoo", ".cfg");
        try (FileWriter writer = new FileWriter(file)) {
            config.store(writer, null);
        }
        List<String> flags = System.getProperties().stringPropertyNames().stream()
                .filter(key -> key.matches("(zookeeper|znode|jute|readonlymode)\\..*"))
                .map(key -> "-D" + key + "=" + System.getProperty(key))
                .toList();
        List<String> command = new ArrayList<>(System.getenv("SERVER_COMMAND").lines().toList());
        command.add(file.getPath());
        ProcessBuilder builder = new ProcessBuilder(command).inheritIO();
        builder.environment().put("JAVA_TOOL_OPTIONS", String.join(" ", flags)); // both kinds of server read it
        process = builder.start();
        end = process.onExit().thenRun(() -> {
            if (process.exitValue() != expectedCode) {
                report("exit code " + process.exitValue());
            }
        });
    }

    private void awaitAnswer(String text) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(SECONDS_MAX);
        while (!status().contains(text)) {
            if (process.waitFor(20, TimeUnit.MILLISECONDS) || System.nanoTime() > deadline) {
                report("no start");
                throw new IOException("the server does not start");
            }
        }
    }

    private String status() {
        try (Socket socket = new Socket("127.0.0.1", port)) {
            socket.setSoTimeout(2000);
            socket.getOutputStream().write("srvr".getBytes());
            return new String(socket.getInputStream().readAllBytes());
        } catch (IOException error) {
            return "";
        }
    }

    /** test_curator.py looks for this line. Curator would swallow an exception, or start another server. */
    private void report(String fault) {
        System.err.println("SERVER FAULT on port " + port + ": " + fault);
    }

    @Override
    public int getClientPort() {
        return port;
    }

    @Override
    public void kill() {
        stop(KILLED, () -> process.destroyForcibly());
    }

    @Override
    public void close() {
        // On SIGTERM, a JVM exits with 143.
        stop(System.getenv("SERVER_COMMAND").startsWith("java\n") ? 143 : 0, () -> process.destroy());
    }

    private synchronized void stop(int code, Runnable signal) {
        if (process == null) {
            return;
        }
        if (process.isAlive()) {
            expectedCode = code;
            signal.run();
        }
        // Unlike waitFor, join also works in the threads that the tests have interrupted.
        end.copy().completeOnTimeout(null, SECONDS_MAX, TimeUnit.SECONDS).join();
        if (process.isAlive()) {
            report("no exit");
            process.destroyForcibly();
        }
    }
}
