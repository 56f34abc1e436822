//! What only real files show: stored layouts, damage, sudden death and the cost of purges.
mod baseline;
mod damage;
mod golden;
mod kill;
mod purges;
