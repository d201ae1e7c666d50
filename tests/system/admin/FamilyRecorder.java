import java.io.IOException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.BiConsumer;
import org.apache.zookeeper.metrics.MetricsContext;
import org.apache.zookeeper.metrics.MetricsProvider;

/**
 * A metrics provider for Apache's server that lists what the server has registered.
 *
 * Debian does not package Apache's Prometheus provider. That provider exposes one family for each registration, so this
 * list has the same families. Each connection to metricsProvider.httpPort gets lines such as
 * "fsynctime getSummary BASIC". The proxies make this class work with every release.
 */
public class FamilyRecorder implements MetricsProvider {
    private final Map<String, String> registered = new ConcurrentHashMap<>();
    private final MetricsContext context = (MetricsContext) Proxy.newProxyInstance(
            getClass().getClassLoader(), new Class<?>[] {MetricsContext.class}, this::record);
    private int port;

    private Object record(Object self, Method method, Object[] arguments) {
        String call = method.getName(), name = (String) arguments[0];
        if (call.equals("getContext")) {
            return self;
        } else if (call.startsWith("unregister")) {
            registered.remove(name);
        } else {
            registered.put(name, call.startsWith("getSummary") ? call + " " + arguments[1] : call);
        }
        Class<?> type = method.getReturnType();
        return type == void.class ? null : Proxy.newProxyInstance(
                getClass().getClassLoader(), new Class<?>[] {type}, (metric, used, values) -> 0L);
    }

    @Override
    public void configure(Properties keys) {
        port = Integer.parseInt(keys.getProperty("httpPort"));
    }

    @Override
    public void start() {
        Thread thread = new Thread(this::serve);
        thread.setDaemon(true);
        thread.start();
    }

    private void serve() {
        try (ServerSocket listener = new ServerSocket(port, 8, InetAddress.getLoopbackAddress())) {
            while (true) {
                StringBuilder lines = new StringBuilder();
                try (Socket socket = listener.accept()) {
                    registered.forEach((name, call) -> lines.append(name).append(' ').append(call).append('\n'));
                    socket.getOutputStream().write(lines.toString().getBytes());
                }
            }
        } catch (IOException error) {
            error.printStackTrace();
        }
    }

    @Override
    public MetricsContext getRootContext() {
        return context;
    }

    @Override
    public void stop() {}

    @Override
    public void dump(BiConsumer<String, Object> sink) {}

    @Override
    public void resetAllValues() {}
}
