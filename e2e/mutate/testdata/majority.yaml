- rule: a primary needs a majority of the nodes by default
  file: leaseclient/valkeystore/majority.go
  from: 'return nodes / 2'
  to: 'return (nodes - 1) / 2'
  package: leaseclient/valkeystore
  test: TestOnlyAPrimaryWithAMajorityGrantsLeases
- rule: a minority never lowers the number of nodes
  file: leaseclient/valkeystore/scripts/lib/nodes.lua
  from: 'present * 2 > count and '
  to: ''
  package: leaseclient/valkeystore
  test: TestNodeCountShrinksOnlyUnderALastingMajority
- rule: an absent node is counted for a minute
  file: leaseclient/valkeystore/scripts/lib/nodes.lua
  from: ' and NOW - since >= FORGET_NODES_MS'
  to: ''
  package: leaseclient/valkeystore
  test: TestNodeCountShrinksOnlyUnderALastingMajority
