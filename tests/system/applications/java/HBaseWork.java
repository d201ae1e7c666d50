import java.util.ArrayList;
import java.util.EnumSet;
import java.util.List;
import java.util.stream.IntStream;
import org.apache.hadoop.hbase.ClusterMetrics.Option;
import org.apache.hadoop.hbase.HBaseConfiguration;
import org.apache.hadoop.hbase.ServerName;
import org.apache.hadoop.hbase.TableName;
import org.apache.hadoop.hbase.client.Admin;
import org.apache.hadoop.hbase.client.ColumnFamilyDescriptorBuilder;
import org.apache.hadoop.hbase.client.Connection;
import org.apache.hadoop.hbase.client.ConnectionFactory;
import org.apache.hadoop.hbase.client.Put;
import org.apache.hadoop.hbase.client.TableDescriptorBuilder;
import org.apache.hadoop.hbase.util.Bytes;
import org.apache.hadoop.hbase.zookeeper.ZKDump;
import org.apache.hadoop.hbase.zookeeper.ZKWatcher;

/** Writes numbers to all regions of one table in turn. It finds the servers through ZooKeeper, and names them by their ports. */
public class HBaseWork {
    private static final TableName TABLE = TableName.valueOf("numbers");
    private static final byte[] FAMILY = Bytes.toBytes("f");
    private static final int REGIONS = 8;
    private final Connection connection;
    private final Admin admin;

    public HBaseWork(String connectString, String sessionMs) throws Exception {
        var config = HBaseConfiguration.create();
        config.set("hbase.zookeeper.quorum", connectString);
        config.set("zookeeper.session.timeout", sessionMs);
        connection = ConnectionFactory.createConnection(config);
        admin = connection.getAdmin();
    }

    public void create() throws Exception {
        byte[][] splits = IntStream.range(1, REGIONS).mapToObj(index -> Bytes.toBytes(index + "-")).toArray(byte[][]::new);
        var family = ColumnFamilyDescriptorBuilder.of(FAMILY);
        admin.createTable(TableDescriptorBuilder.newBuilder(TABLE).setColumnFamily(family).build(), splits);
    }

    /** All live masters and region servers. */
    public List<Integer> ports() throws Exception {
        var cluster = admin.getClusterMetrics(EnumSet.of(Option.MASTER, Option.BACKUP_MASTERS, Option.SERVERS_NAME));
        List<ServerName> servers = new ArrayList<>(cluster.getServersName());
        servers.add(cluster.getMasterName());
        servers.addAll(cluster.getBackupMasterNames());
        return servers.stream().map(ServerName::getPort).toList();
    }

    public int master() throws Exception {
        return admin.getMaster().getPort();
    }

    public int metaServer() throws Exception {
        return locateMeta().getPort();
    }

    /** How many of our regions are on the server of hbase:meta. */
    public long regionsBesideMeta() throws Exception {
        return admin.getRegions(locateMeta()).stream().filter(region -> region.getTable().equals(TABLE)).count();
    }

    private ServerName locateMeta() throws Exception {
        try (var locator = connection.getRegionLocator(TableName.META_TABLE_NAME)) {
            return locator.getRegionLocation(new byte[0], true).getServerName();
        }
    }

    /** What the shell's zk_dump shows. */
    public String report() throws Exception {
        try (var watcher = new ZKWatcher(connection.getConfiguration(), "report", null)) {
            return ZKDump.dump(watcher);
        }
    }

    public void write(String number) throws Exception {
        byte[] row = Bytes.toBytes(Integer.parseInt(number) % REGIONS + "-" + number);
        try (var table = connection.getTable(TABLE)) {
            table.put(new Put(row).addColumn(FAMILY, null, Bytes.toBytes(number)));
        }
    }

    public List<String> read() throws Exception {
        List<String> numbers = new ArrayList<>();
        try (var table = connection.getTable(TABLE); var rows = table.getScanner(FAMILY)) {
            rows.forEach(row -> numbers.add(Bytes.toString(row.value())));
        }
        return numbers;
    }
}
