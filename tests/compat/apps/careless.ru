# Like careless.py.
FORGED = "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nforged"
run(lambda do |env|
  _, first, second = env["PATH_INFO"].split("/")
  status, length, body = first == "account" ? [200, second.size.to_s, second] : [first.to_i, second, FORGED]
  [status, {"content-length" => length}, [body]]
end)
