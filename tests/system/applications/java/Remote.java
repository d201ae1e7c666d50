import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.net.InetSocketAddress;
import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.concurrent.Executors;

/**
 * Lets Python call a Java object: `Remote PORT CLASS ARGUMENT...` constructs it, and GET /METHOD/ARGUMENT... calls a public method.
 * All parameters are strings. The response is the result as text, so a number, a boolean or a collection of numbers is JSON.
 */
public class Remote {
    public static void main(String[] words) {
        try {
            Object[] arguments = Arrays.copyOfRange(words, 2, words.length);
            Object target = Class.forName(words[1]).getConstructors()[0].newInstance(arguments);
            System.setProperty("sun.net.httpserver.nodelay", "true");
            HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(words[0])), 0);
            server.createContext("/", exchange -> answer(target, exchange));
            server.setExecutor(Executors.newCachedThreadPool());
            server.start();
        } catch (Throwable error) {
            // The application's threads would keep the process alive.
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    private static void answer(Object target, HttpExchange exchange) throws IOException {
        String[] parts = exchange.getRequestURI().getRawPath().split("/", -1);
        Object[] arguments = Arrays.stream(parts).skip(2).map(part -> URLDecoder.decode(part, StandardCharsets.UTF_8)).toArray();
        int status = 200;
        Object result;
        try {
            Method method = Arrays.stream(target.getClass().getMethods()).filter(each -> each.getName().equals(parts[1])).findAny().get();
            result = method.invoke(target, arguments);
        } catch (Exception error) {
            error.printStackTrace();
            status = 500;
            result = error instanceof InvocationTargetException ? error.getCause() : error;
        }
        try (exchange) {
            exchange.sendResponseHeaders(status, 0);
            exchange.getResponseBody().write(String.valueOf(result).getBytes(StandardCharsets.UTF_8));
        }
    }
}
