import java.net.URI;
import java.sql.DriverManager;

/** Looks up a table in the connection's catalog, whose name the driver takes from the URL. */
public class Metadata {
    public static void main(String[] args) throws Exception {
        var url = new URI(System.getenv("DATABASE_URL"));
        var login = url.getUserInfo().split(":");
        var jdbc = "jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getRawPath();
        try (var c = DriverManager.getConnection(jdbc, login[0], login[1])) {
            var key = c.getMetaData().getPrimaryKeys(c.getCatalog(), "public", "orders");
            var query = c.prepareStatement("select count(*) from information_schema.tables where table_catalog = ? and table_name = 'orders'");
            query.setString(1, c.getCatalog());
            var tables = query.executeQuery();
            key.next();
            tables.next();
            System.out.println(c.getCatalog() + " " + key.getString("COLUMN_NAME") + " " + tables.getInt(1));
        }
    }
}
