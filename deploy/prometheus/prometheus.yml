# For the profile `monitoring` of docker-compose.yml; docs/operate/monitoring.md has it for other places.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules.yml]

scrape_configs:
  - job_name: slotward-sentinels
    static_configs:
      - targets: ["sentinel1:9121", "sentinel2:9121", "sentinel3:9121"]

  # The sentinels know the nodes, those that join later included. Each sentinel tells the same: one may be down.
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
