# A server that stores and dispatches under the leases of StarIntel.
version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch:
  rules:
    - database: DATABASE
      identity: {target_id: "{doc.target_id}"}
      adopt: {lease_id: "{doc.lease_id}", fencing_token: "{doc.fencing_token}"}
rabbit:
  rules:
    - exchange: ""
      identity: {target_id: "{body.target_id}"}
      adopt: {lease_id: "{body.lease_id}", fencing_token: "{body.fencing_token}"}
