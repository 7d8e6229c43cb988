# For the `monitoring` profile of docker-compose.yml. See docs/operate/monitoring.md for other deployments.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules.yml]

scrape_configs:
  - job_name: slotward-sentinels
    static_configs:
      - targets: ["sentinel1:9121", "sentinel2:9121", "sentinel3:9121"]

  # Discover nodes, including new ones, through the sentinels. All return the same list, so one may be down.
  - job_name: slotward-nodes
    http_sd_configs:
      - url: http://sentinel1:9121/discover-cluster-nodes
      - url: http://sentinel2:9121/discover-cluster-nodes
      - url: http://sentinel3:9121/discover-cluster-nodes
    relabel_configs:
      # redis://node1:7000 has its metrics at node1:9121.
      - source_labels: [__address__]
        regex: "rediss?://(.+):[0-9]+"
        target_label: __address__
        replacement: "$1:9121"
