# A node with Docker Compose; see docs/containers.md. The folder nsn beside this file has nsn.toml and chain.json.
services:
  nsn-node:
    image: nsn-node
    # Peers and viewers must see the machine's addresses, and the node theirs.
    network_mode: host
    restart: unless-stopped
    # Viewers may finish first. By default, the node would be killed after 10 s.
    stop_grace_period: 90s
    volumes:
      - data:/var/lib/nsn-node
      # The folder, since a mount of one file keeps the old file when an editor replaces it.
      - ./nsn:/etc/nsn-node:ro
    cap_drop: [ALL]
    ulimits:
      nofile: 524288
    healthcheck:
      test: [CMD, nsn-node, health]
      interval: 30s
      timeout: 20s
      # Opening a large database after a power failure takes minutes.
      start_period: 10m

volumes:
  data:
