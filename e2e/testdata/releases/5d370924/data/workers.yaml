version: 1
workers:
  - name: enricher
    token_sha256: 8ac3620a26daf557f2669227fcf223ed3e3e9b8f0a2075576d7536076f8c4c03
    leases: [{tenant_id: tenant, target_id: "work*"}]
