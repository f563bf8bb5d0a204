# From the root of the repository, with nginx and the Python package `websockets`:
#   firedrill run examples/websocket-chat/scenario.yaml
version: 2
name: websocket-chat
description: A chat server behind nginx is killed, and later nginx is cut off from both. Users reconnect each time.
system:
  kind: command
  depends_on: [chat]
  nodes: 1
  listens: { client: 8080 }
  requires: [nginx, unshare]
  init:
    - sh
    - -c
    - |
      cat > nginx.conf <<'END'
      daemon off; master_process off; pid nginx.pid; error_log stderr;
      events {{}}
      http {{
        access_log off;
        client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
        upstream chat {{ server {chat.n1.address:client} fail_timeout=1s; server {chat.n2.address:client} fail_timeout=1s; }}
        server {{
          listen 8080;
          location / {{
            proxy_pass http://chat;
            proxy_http_version 1.1;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection upgrade;
            proxy_connect_timeout 1s;
          }}
        }}
      }}
      END
  # As root, nginx would try to hand its directories to another user.
  command: [unshare, --map-user=65534, nginx, -e, stderr, -p, "{dir}", -c, nginx.conf]
  ready: { tcp: client }
  client: websocket
systems:
  chat:
    kind: command
    nodes: 2
    listens: { client: 8765 }
    command: [examples/websocket-chat/chat.py, "8765"]
    ready: { log: listening }
load:
  - request: { send: '{"id": {id}, "text": "hello"}', connections: 8 }
    rate: 50/s
steps:
  - { at: 1s, kill: chat.n1, heal_after: 2s }
  - { at: 9s, partition: { groups: [main, chat] }, heal_after: 2s }
expect:
  recovery: ["request[fault:1-kill].worst_gap < 1500ms", "request[fault:2-partition].time_to_recover_after_heal < 5s"]
