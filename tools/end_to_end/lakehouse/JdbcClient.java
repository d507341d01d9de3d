// Connects with the properties file that is its argument, and runs each line of its input as a JDBC call.
// A line has the call's name and its arguments, separated by tabs. Each call prints one line.

import java.io.BufferedReader;
import java.io.FileReader;
import java.io.InputStreamReader;
import java.math.BigDecimal;
import java.sql.*;
import java.util.*;

class JdbcClient {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        try (var connection = DriverManager.getConnection((String) settings.remove("url"), settings)) {
            for (var line : new BufferedReader(new InputStreamReader(System.in)).lines().toList()) {
                try {
                    System.out.println(call(connection, line.split("\t")));
                } catch (SQLException error) {
                    System.out.println("error: " + error.getMessage().replace('\n', ' '));
                }
            }
        }
    }

    static Object call(Connection connection, String[] words) throws SQLException {
        var metadata = connection.getMetaData();
        return switch (words[0]) {
            case "product" -> metadata.getDatabaseProductName();
            case "schemas" -> rows(metadata.getSchemas(null, words[1]), 1, 2);
            case "tables" -> rows(metadata.getTables(null, words[1], "%", null), 1, 2, 3, 4);
            case "columns" -> rows(metadata.getColumns(null, words[1], words[2], "%"), 4, 6);
            case "statement" -> {
                try (var statement = connection.createStatement()) {
                    yield statement.execute(words[1]) ? rows(statement.getResultSet()) : statement.getUpdateCount();
                }
            }
            default -> {
                try (var statement = connection.prepareStatement(words[1])) {
                    yield prepared(statement, words);
                }
            }
        };
    }

    // The words from the third on are rows of parameters, with commas between the values.
    static Object prepared(PreparedStatement statement, String[] words) throws SQLException {
        for (var row : Arrays.copyOfRange(words, 2, words.length)) {
            var index = 0;
            for (var text : row.split(",")) {
                statement.setObject(++index, parse(text));
            }
            if (words[0].equals("batch")) {
                statement.addBatch();
            }
        }
        return switch (words[0]) {
            case "query" -> rows(statement.executeQuery());
            case "update" -> statement.executeUpdate();
            case "execute" -> statement.execute();
            case "batch" -> Arrays.stream(statement.executeBatch()).sum();
            default -> throw new IllegalArgumentException(words[0]);
        };
    }

    static Object parse(String text) {
        if (text.equals("null")) return null;
        if (text.matches("\\d+")) return Long.valueOf(text);
        if (text.matches("\\d+\\.\\d+")) return new BigDecimal(text);
        if (text.matches("[-\\d]{10}")) return java.sql.Date.valueOf(text);
        if (text.matches("[-\\d]{10} .*")) return Timestamp.valueOf(text);
        if (text.matches("[:\\d]{8}")) return Time.valueOf(text);
        return text;
    }

    // Without `columns`, a row has all of them.
    static List<String> rows(ResultSet result, int... columns) throws SQLException {
        var rows = new ArrayList<String>();
        while (result.next()) {
            var row = new Object[columns.length > 0 ? columns.length : result.getMetaData().getColumnCount()];
            for (var index = 0; index < row.length; index++) {
                var column = columns.length > 0 ? columns[index] : index + 1;
                var isZoned = result.getMetaData().getColumnType(column) == Types.TIMESTAMP_WITH_TIMEZONE;
                var value = isZoned ? result.getTimestamp(column) : result.getObject(column);
                row[index] = value instanceof Array array ? array.getArray() : value;
            }
            rows.add(Arrays.deepToString(row));
        }
        result.close();
        return rows;
    }
}
