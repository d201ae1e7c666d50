import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.HdfsConfiguration;

/** Writes each number into a file of its own, so that each write needs the active NameNode. */
public class HadoopWork {
    private static final Path FOLDER = new Path("/numbers");
    private final FileSystem files;

    public HadoopWork() throws Exception {
        files = FileSystem.get(new HdfsConfiguration());
    }

    public void write(String number) throws Exception {
        try (var file = files.create(new Path(FOLDER, number))) {
            file.writeBytes(number);
        }
    }

    public List<String> read() throws Exception {
        List<String> numbers = new ArrayList<>();
        for (var status : files.listStatus(FOLDER)) {
            // An unfinished write leaves an empty file.
            if (status.getLen() > 0) {
                try (var file = files.open(status.getPath())) {
                    numbers.add(new String(file.readAllBytes(), StandardCharsets.UTF_8));
                }
            }
        }
        return numbers;
    }
}
