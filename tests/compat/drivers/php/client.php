<?php
// Usage: php client.php DATABASE. Speaks the protocol of tests/support/connection_process.py.
$db = new PDO("sqlite:" . $argv[1]);
while (($sql = fgets(STDIN)) !== false) {
    try {
        $reply = ["rows" => $db->query($sql)->fetchAll(PDO::FETCH_NUM)];
    } catch (PDOException $error) {
        $reply = ["error" => $error->getMessage()];
    }
    echo json_encode($reply), "\n";
}
