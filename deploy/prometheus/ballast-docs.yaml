# Tells the alerts and the dashboards where a browser finds the guide (docs/guide/monitoring.md).
# Set `url` to the folder `docs` of your copy of the repository, without a slash at the end.
groups:
  - name: ballast-docs
    rules:
      - record: ballast:docs:info
        expr: vector(1)
        labels: {url: "https://git.example/ballast/docs"}
