# Input for `promtool test rules`: each queue is named after its condition.
rule_files: [queues.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'taskrunner_queue_up{name="shop", queue="fine"}', values: 1+0x90}
      - {series: 'taskrunner_queue_up{name="shop", queue="down"}', values: 0+0x90}
      - {series: 'taskrunner_queue_longest_wait_seconds{name="shop", queue="fine"}', values: 2+0x90}
      - {series: 'taskrunner_queue_longest_wait_seconds{name="shop", queue="stuck"}', values: 0+60x90}
      - {series: 'taskrunner_queue_longest_wait_seconds{name="shop", queue="paused"}', values: 0+60x90}
      - {series: 'taskrunner_queue_paused{name="shop", queue="fine"}', values: 0+0x90}
      - {series: 'taskrunner_queue_paused{name="shop", queue="stuck"}', values: 0+0x90}
      - {series: 'taskrunner_queue_paused{name="shop", queue="paused"}', values: 1+0x90}
      - {series: 'taskrunner_queue_workers{name="shop", queue="fine"}', values: 10+0x90}
      - {series: 'taskrunner_queue_workers{name="shop", queue="unserved"}', values: 0+0x90}
      - {series: 'taskrunner_dead_letters_total{name="shop", queue="fine"}', values: 3+0x90}
      - {series: 'taskrunner_dead_letters_total{name="shop", queue="failing"}', values: 0+1x90}
      - {series: 'taskrunner_workers_hung{name="shop"}', values: 1+0x90}
      - {series: 'taskrunner_queue_workers{name="shop", queue="unused"}', values: 0+0x90}
      - {series: 'taskrunner_queue_tasks{name="shop", queue="unused", state="waiting"}', values: 0+0x90}
      - {series: 'taskrunner_queue_tasks{name="shop", queue="unserved", state="waiting"}', values: 1+0x90}
      - {series: 'taskrunner_queue_tasks{name="shop", queue="unknown", state="unhandled"}', values: 1+0x90}
    alert_rule_test:
      - {eval_time: 80m, alertname: UnhandledTasks, exp_alerts: [{exp_labels: {name: shop, queue: unknown}}]}
      - {eval_time: 80m, alertname: QueueStuck, exp_alerts: [{exp_labels: {name: shop, queue: stuck}}]}
      - {eval_time: 80m, alertname: QueueHasNoWorkers, exp_alerts: [{exp_labels: {name: shop, queue: unserved}}]}
      - {eval_time: 80m, alertname: QueueLeftPaused, exp_alerts: [{exp_labels: {name: shop, queue: paused}}]}
      - {eval_time: 80m, alertname: QueueUnreadable, exp_alerts: [{exp_labels: {name: shop, queue: down}}]}
      - {eval_time: 80m, alertname: NewDeadLetters, exp_alerts: [{exp_labels: {name: shop, queue: failing}}]}
      - {eval_time: 80m, alertname: WorkersHung, exp_alerts: [{exp_labels: {name: shop}}]}
      - {eval_time: 80m, alertname: NoRunners, exp_alerts: []}
      - {eval_time: 110m, alertname: NoRunners, exp_alerts: [{exp_labels: {name: shop}}]}
