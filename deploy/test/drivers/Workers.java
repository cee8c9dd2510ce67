import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;
import javax.sql.DataSource;

/** Runs the workers of JDBC with HikariCP. pgx/main.go describes what a client does. */
public class Workers {
    private static final long PAUSE_MILLIS = 200;

    public static void main(String[] args) {
        var pool = new HikariDataSource(new HikariConfig("settings"));
        for (String statement : System.getenv("STATEMENTS").split("\n")) {
            new Thread(() -> repeat(pool, statement)).start();
        }
    }

    private static void repeat(DataSource pool, String statement) {
        while (true) {
            try {
                System.out.println(commit(pool, statement));
            } catch (SQLException error) {
                System.out.println(error);
            }
            try {
                Thread.sleep(PAUSE_MILLIS);
            } catch (InterruptedException error) {
                return;
            }
        }
    }

    private static String commit(DataSource pool, String statement) throws SQLException {
        try (var connection = pool.getConnection();
                var prepared = connection.prepareStatement(statement);
                var rows = prepared.executeQuery()) {
            rows.next();
            return rows.getString(1);
        }
    }
}
