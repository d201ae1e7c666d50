import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.InetSocketAddress;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.client.ConnectStringParser;
import org.apache.zookeeper.client.HostProvider;

/** Holders of Curator's LeaderLatch. The process reads and writes the lines of holders.py. See curator.py. */
public class Latches {
    static final int BUSY_MS = 500;
    static final int RETRY_MS = 50;

    public static void main(String[] arguments) throws Exception {
        Map<String, Holder> holders = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            Map<String, String> command = parse(line);
            if (command.containsKey("drop")) {
                holders.remove(command.get("drop")).dropped.countDown();
            } else {
                Holder holder = new Holder(command);
                holders.put(command.get("hold"), holder);
                holder.start();
            }
        }
        Runtime.getRuntime().halt(0);
    }

    /** Reads a flat JSON object without escapes. */
    static Map<String, String> parse(String line) {
        Map<String, String> fields = new HashMap<>();
        Matcher field = Pattern.compile("\"(\\w+)\": (?:\"([^\"]*)\"|(\\w+))").matcher(line);
        while (field.find()) {
            fields.put(field.group(1), field.group(2) != null ? field.group(2) : field.group(3));
        }
        return fields;
    }

    static class Holder extends Thread implements LeaderLatchListener {
        final Map<String, String> command;
        final CountDownLatch dropped = new CountDownLatch(1);

        Holder(Map<String, String> command) {
            this.command = command;
        }

        /** On Linux, nanoTime reads the same clock as Python's time.monotonic. */
        void say(String news) {
            System.out.println("{\"at\": " + System.nanoTime() / 1e9 + ", \"number\": " + command.get("hold") + ", " + news + "}");
        }

        public void isLeader() {
            // After the session is lost, the latch joins the queue again. That is another holder.
            if (dropped.getCount() > 0) {
                say("\"believes\": true");
            }
        }

        public void notLeader() {
            say("\"believes\": false");
        }

        public void run() {
            try (CuratorFramework client = newClient(); LeaderLatch latch = new LeaderLatch(client, command.get("path"))) {
                client.getConnectionStateListenable().addListener((ignored, state) -> {
                    if (state == ConnectionState.LOST) {
                        say("\"believes\": false, \"over\": true");
                        dropped.countDown();
                    }
                });
                client.start();
                client.blockUntilConnected();
                say("\"session\": " + client.getZookeeperClient().getZooKeeper().getSessionId() + ", \"password\": \"\"");
                latch.addListener(this);
                latch.start();
                boolean isBusy = Boolean.parseBoolean(command.get("is_busy"));
                while (!dropped.await(isBusy ? BUSY_MS : Long.MAX_VALUE, TimeUnit.MILLISECONDS)) {
                    if (latch.hasLeadership()) {
                        client.setData().forPath(command.get("path"), "busy".getBytes());
                    }
                }
            } catch (Exception error) {
                say("\"error\": \"" + error.getClass().getName() + "\"");
            }
        }

        CuratorFramework newClient() {
            int timeout = Integer.parseInt(command.get("timeout_ms"));
            return CuratorFrameworkFactory.builder().connectString(command.get("address")).ensembleTracker(false)
                .sessionTimeoutMs(timeout).connectionTimeoutMs(timeout).retryPolicy(new RetryForever(RETRY_MS))
                .zookeeperFactory((hosts, ms, watcher, readOnly) -> new ZooKeeper(hosts, ms, watcher, readOnly, new InTurn(hosts)))
                .build();
        }
    }

    /** Like ZooKeeper's own provider, but it does not shuffle. So the test chooses the first server. */
    static class InTurn implements HostProvider {
        final List<InetSocketAddress> servers;
        int tried, failed;

        InTurn(String hosts) {
            servers = new ConnectStringParser(hosts).getServerAddresses();
        }

        public int size() {
            return servers.size();
        }

        public InetSocketAddress next(long spinDelay) {
            if (++failed % size() == 0) {
                LockSupport.parkNanos(spinDelay * 1_000_000);
            }
            InetSocketAddress server = servers.get(tried++ % size());
            return new InetSocketAddress(server.getHostString(), server.getPort());
        }

        public void onConnected() {
            failed = 0;
        }

        public boolean updateServerList(Collection<InetSocketAddress> servers, InetSocketAddress current) {
            return false;
        }
    }
}
