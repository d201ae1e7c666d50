import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.StandardLockInternalsDriver;
import org.apache.curator.retry.RetryNTimes;
import org.apache.zookeeper.AddWatchMode;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.Op;
import org.apache.zookeeper.WatchedEvent;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.data.Stat;

/**
 * Apache's Java client and Curator's lock, for sessions.py. Each connection to the printed port is one session. A request is a
 * line of words. The response has the error code, the newest zxid and the results.
 */
public class Sessions extends Thread implements Watcher {
    final Socket socket;
    final BlockingQueue<String> events = new LinkedBlockingQueue<>();
    CuratorFramework curator;
    /** Curator's first handle. Requests bypass Curator, which would repeat them, even in another session. */
    volatile Handle zk;
    Mutex mutex;

    public static void main(String[] arguments) throws IOException {
        ServerSocket listener = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
        System.out.println(listener.getLocalPort());
        while (true) {
            new Sessions(listener.accept()).start();
        }
    }

    Sessions(Socket socket) {
        this.socket = socket;
    }

    public void run() {
        try (Socket closed = socket) {
            BufferedReader input = new BufferedReader(new InputStreamReader(socket.getInputStream()));
            PrintStream output = new PrintStream(socket.getOutputStream());
            for (String line; (line = input.readLine()) != null; ) {
                Result result;
                try {
                    result = execute(line.split(" "));
                } catch (KeeperException error) {
                    result = new Result(error.code().intValue(), "");
                }
                output.print(result.code + " " + zk.lastZxid() + " " + result.words + "\n");
            }
        } catch (Exception error) {
            error.printStackTrace();
        }
    }

    Result execute(String[] words) throws Exception {
        // A callback runs after all earlier events, but a blocking call may return before them.
        CompletableFuture<Result> later = new CompletableFuture<>();
        switch (words[0]) {
            case "open":
                return open(words[1], Integer.parseInt(words[2]));
            case "create":
                return ok(zk.create(words[1], words[2].getBytes(), Ids.OPEN_ACL_UNSAFE, CreateMode.fromFlag(Integer.parseInt(words[3]))));
            case "delete":
                zk.delete(words[1], -1);
                return ok("");
            case "set":
                return ok(describe(zk.setData(words[1], words[2].getBytes(), Integer.parseInt(words[3]))));
            case "multi":
                zk.multi(parseMulti(words));
                return ok("");
            case "get":
                zk.getData(words[1], watcher(words[2]), (code, path, context, data, stat) ->
                    later.complete(new Result(code, code == 0 ? describe(stat) + " " + new String(data) : "")), null);
                return later.get();
            case "children":
                zk.getChildren(words[1], watcher(words[2]), (int code, String path, Object context, List<String> names) ->
                    later.complete(new Result(code, code == 0 ? String.join(" ", names) : "")), null);
                return later.get();
            case "sync":
                zk.sync("/", (code, path, context) -> later.complete(new Result(code, "")), null);
                return later.get();
            case "watch":
                zk.addWatch(words[1], this, AddWatchMode.PERSISTENT_RECURSIVE);
                return ok("");
            case "events":
                List<String> taken = new ArrayList<>();
                events.drainTo(taken);
                return ok(String.join(" ", taken));
            case "lock":
                mutex = new Mutex(curator, words[1]);
                return ok(mutex.acquire(Integer.parseInt(words[2]), TimeUnit.SECONDS) ? mutex.node() : "");
            case "unlock":
                mutex.release();
                return ok("");
            case "abandon":
                zk.getTestable().injectSessionExpiration();
                curator.close();
                return ok("");
            case "close":
                curator.close();
                return ok("");
            default:
                throw new IllegalArgumentException(words[0]);
        }
    }

    Result open(String hosts, int timeout) throws Exception {
        curator = CuratorFrameworkFactory.builder().connectString(hosts).ensembleTracker(false).sessionTimeoutMs(timeout)
            .connectionTimeoutMs(timeout).retryPolicy(new RetryNTimes(3, 200))
            .zookeeperFactory((address, ms, watcher, readOnly) -> {
                Handle handle = new Handle(address, ms, watcher);
                zk = zk == null ? handle : zk;
                return handle;
            }).build();
        curator.start();
        curator.blockUntilConnected(timeout, TimeUnit.MILLISECONDS);
        return ok(Long.toString(zk.getSessionId()));
    }

    /** Each operation has four words: its kind, path, value and version. */
    static List<Op> parseMulti(String[] words) {
        List<Op> operations = new ArrayList<>();
        for (int at = 1; at < words.length; at += 4) {
            String kind = words[at], path = words[at + 1];
            byte[] value = words[at + 2].getBytes();
            int version = Integer.parseInt(words[at + 3]);
            operations.add(kind.equals("create") ? Op.create(path, value, Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT)
                : kind.equals("set") ? Op.setData(path, value, version) : Op.delete(path, version));
        }
        return operations;
    }

    Watcher watcher(String isWanted) {
        return Boolean.parseBoolean(isWanted) ? this : null;
    }

    public void process(WatchedEvent event) {
        if (event.getType() != Event.EventType.None) {
            events.add(event.getType() + ":" + event.getPath());
        } else if (event.getState() != Event.KeeperState.SyncConnected) {
            events.add("Disconnected:");
        }
    }

    static String describe(Stat stat) {
        return stat.getVersion() + " " + stat.getMzxid() + " " + stat.getEphemeralOwner();
    }

    static Result ok(String words) {
        return new Result(0, words);
    }

    static class Result {
        final int code;
        final String words;

        Result(int code, String words) {
            this.code = code;
            this.words = words;
        }
    }

    static class Handle extends ZooKeeper {
        Handle(String hosts, int timeout, Watcher watcher) throws IOException {
            super(hosts, timeout, watcher);
        }

        long lastZxid() {
            return cnxn.getLastZxid();
        }
    }

    /**
     * If Curator 5.4 loses the connection in two attempts to create the lock's znode, it returns null in place of a path. Its
     * search for the first attempt's znode shares the retry loop, and marks it as complete.
     */
    static class Driver extends StandardLockInternalsDriver {
        @Override
        public String createsTheLock(CuratorFramework client, String path, byte[] data) throws Exception {
            String node = super.createsTheLock(client, path, data);
            if (node == null) {
                throw new KeeperException.ConnectionLossException();
            }
            return node;
        }
    }

    static class Mutex extends InterProcessMutex {
        Mutex(CuratorFramework client, String path) {
            super(client, path, new Driver());
        }

        String node() {
            return getLockPath();
        }
    }
}
