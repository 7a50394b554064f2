# Input for `promtool test rules`. The dashboard's series ends after 30 minutes.
rule_files: [problems.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'taskrunner_problems{instance="dashboard"}', values: 0+0x30}
      - {series: 'taskrunner_problems{name="shop", instance="a"}', values: 0+0x60}
      - {series: 'taskrunner_problems{name="shop", instance="a", queue="q", kind="blocked", severity="critical"}', values: _x10 1+0x10}
      - {series: 'taskrunner_problems{name="shop", instance="b", queue="q", kind="blocked", severity="critical"}', values: _x10 1+0x10}
    alert_rule_test:
      - {eval_time: 9m, alertname: Taskrunner, exp_alerts: []}
      - eval_time: 15m
        alertname: Taskrunner
        exp_alerts: [{exp_labels: {name: shop, queue: q, kind: blocked, severity: critical}}]
      - {eval_time: 29m, alertname: Taskrunner, exp_alerts: []}
      - {eval_time: 45m, alertname: Taskrunner, exp_alerts: [{exp_labels: {kind: no_data, severity: critical}}]}
